# `make rpm` builds it in the checkout. Lists of files and scripts are those of the Debian packages: `make install` is
# split in one way.
%global debug_package %{nil}
%global lists %{_topdir}/LISTS
%global selinux_module /usr/share/selinux/packages/palisade-device.cil
# Without python3-rpm-macros, that of Enterprise Linux 9.
%{!?python3_version:%global python3_version 3.9}
%{!?python3_sitelib:%global python3_sitelib /usr/lib/python%{python3_version}/site-packages}

Name:           palisade
Version:        %{?commit_version}%{!?commit_version:0.3.0}
Release:        1
Summary:        Replicated block devices without a kernel module
Group:          System Environment/Daemons
License:        Apache-2.0
Packager:       Palisade maintainers <maintainers@palisade.example>
Source0:        %{name}-%{version}.tar.gz
BuildRequires:  cargo
BuildRequires:  gcc
BuildRequires:  make
BuildRequires:  python3
Requires:       (palisade-selinux if selinux-policy-targeted)
Recommends:     palisade-agents
Recommends:     restic >= 0.14
Recommends:     procps-ng
Recommends:     psmisc
Suggests:       palisade-drbd-utils

%description
Palisade replicates block devices between servers. Its engine is an ordinary
process that speaks DRBD's wire protocol and on-disk format, so that a node may
also run the kernel's DRBD.

This package contains the engine, its tools, systemd units and the
documentation. The tools read drbd.conf.

%package agents
Summary:        Pacemaker agent and handlers for Palisade and DRBD
Group:          System Environment/Daemons
Recommends:     (palisade or drbd-utils)

%description agents
The ocf:palisade:drbd agent runs a replicated resource as a promotable clone.
Handlers fence lost peers, send notifications and take snapshots before a
resync.

They work with either Palisade's engine or the DRBD kernel module.

%package cluster
Summary:        Palisade with Pacemaker, LVM and restic
Group:          System Environment/Daemons
BuildArch:      noarch
Requires:       palisade >= %{version}
Requires:       palisade-agents >= %{version}
Requires:       (palisade-drbd-utils or drbd-utils)
Requires:       pacemaker corosync resource-agents lvm2 e2fsprogs fuse3 openssh-clients iproute iputils procps-ng psmisc
Recommends:     postgresql-server

%description cluster
Installs Palisade with Pacemaker, Corosync, LVM and restic: all that a server
needs to join a cluster, run services that fail over, and back them up.

%package tiebreaker
Summary:        Diskless quorum tiebreaker for Palisade and DRBD 9
Group:          System Environment/Daemons

%description tiebreaker
Two servers store the data. This daemon runs on a third host and decides which
one keeps quorum if they lose contact. One small process serves many resources.

%package proxy
Summary:        Replication over WAN links for Palisade and DRBD
Group:          System Environment/Daemons
Recommends:     (palisade or drbd-utils)
Conflicts:      drbd-proxy

%description proxy
A proxy for each end of the WAN link to a second site. It buffers, compresses
and encrypts DRBD traffic, replacing DRBD Proxy. drbdadm proxy-up sets it
up from drbd.conf.

%package drbd-utils
Summary:        drbd-utils compatibility links for Palisade
Group:          System Environment/Daemons
BuildArch:      noarch
Requires:       palisade >= %{version}
Requires:       palisade-agents >= %{version}
Provides:       drbd-utils = 9.34
Provides:       drbd-pacemaker = 9.34
# Not Obsoletes: with that, an upgrade of the system would put this package in the place of drbd-utils, unasked.
Conflicts:      drbd-utils
Conflicts:      drbd-pacemaker
Conflicts:      drbd-bash-completion

%description drbd-utils
Symlinks that let DRBD scripts, guides and cluster configurations work with
Palisade: drbdadm, drbdsetup and drbdmeta, the handlers in /usr/lib/drbd,
the agents ocf:linbit:drbd and drbd-attr, and units such as drbd.service.

Keep drbd-utils instead on hosts that still use the DRBD kernel module.

%package linstor
Summary:        LINSTOR on Palisade
Group:          System Environment/Daemons
BuildArch:      noarch
Requires:       palisade >= %{version}
Requires:       palisade-drbd-utils >= %{version}

%description linstor
LINSTOR provisions replicated volumes, including for Proxmox VE, Kubernetes,
Incus, CloudStack and OpenNebula. With this package its satellite runs on
Palisade, and no node needs the DRBD kernel module.

%package cockpit
Summary:        Cockpit page for Palisade
Group:          System Environment/Daemons
BuildArch:      noarch
Requires:       palisade >= %{version}
Requires:       cockpit-bridge >= 287
Suggests:       cockpit

%description cockpit
A page for the Cockpit web console that shows the nodes, services and volumes
of a cluster, and explains their problems. It can move a service, put a node
into maintenance and take a snapshot.

%package platforms
Summary:        Common files of Palisade's platform drivers
Group:          System Environment/Daemons
BuildArch:      noarch
Requires:       python3 >= 3.9

%description platforms
The client of Palisade's HTTP API that the drivers for OpenStack, OpenNebula
and oVirt share.

%package cinder
Summary:        OpenStack Cinder driver for Palisade
Group:          System Environment/Daemons
BuildArch:      noarch
Requires:       palisade-platforms = %{version}-%{release}
# No other Python would find the driver.
Requires:       python(abi) = %{python3_version}

%description cinder
Stores Cinder's volumes as replicated volumes, with snapshots and clones.
Compute nodes attach them as local block devices.

%package opennebula
Summary:        OpenNebula storage drivers for Palisade
Group:          System Environment/Daemons
BuildArch:      noarch
Requires:       palisade-platforms = %{version}-%{release}
Recommends:     openssh-clients
Recommends:     qemu-img

%description opennebula
Datastore and transfer drivers that store images and the disks of virtual
machines as replicated volumes.

%package ovirt
Summary:        Managed block storage adapter for oVirt on Palisade
Group:          System Environment/Daemons
BuildArch:      noarch
Requires:       palisade-platforms = %{version}-%{release}

%description ovirt
An adapter for oVirt Engine and a helper for its hosts, which store the disks
of virtual machines as replicated volumes.

%package selinux
Summary:        SELinux policy module for Palisade
Group:          System Environment/Daemons
BuildArch:      noarch
Requires:       selinux-policy-targeted
Requires(post): policycoreutils
Requires(post): selinux-policy-targeted
Requires(postun): policycoreutils

%description selinux
Labels Palisade's block devices like other disks, so that confined programs
such as mount can open them.

%prep
%autosetup

%build
make build

%install
make -o build install install-drbd-names install-linstor install-cockpit DESTDIR=%{buildroot} PREFIX=/usr ZSH_FOLDER=site-functions
make install-platforms DESTDIR=%{buildroot} PREFIX=/usr PYTHON_DIR=%{python3_sitelib}
# rpm does so as well, but not where sh is dash.
find %{buildroot}/usr/share/man -type f -exec gzip -9n {} +
mkdir -p %{lists}
for package in palisade palisade-agents palisade-tiebreaker palisade-proxy palisade-drbd-utils palisade-linstor palisade-cockpit \
    palisade-platforms palisade-cinder palisade-opennebula palisade-ovirt; do
    # Manual pages are compressed by now.
    sed -n 's|^usr/|/usr/|; \|/man/|s|[^*]$|&*|; \|^/usr/|p' packaging/debian/$package.install > %{lists}/$package
done
sed -i 's|/usr/lib/python3/dist-packages|%{python3_sitelib}|' %{lists}/palisade-cinder
# SELinux labels programs in /usr/lib as libraries, which neither enter a service's domain nor may be run by udev. Links keep
# their paths working.
install -d %{buildroot}/usr/libexec/palisade
for name in $(find %{buildroot}/usr/lib/palisade %{buildroot}/usr/lib/ocf -type f -perm /111 | sed 's|^%{buildroot}||'); do
    program=/usr/libexec/palisade/${name##*/}
    mv %{buildroot}$name %{buildroot}$program
    ln -sr %{buildroot}$program %{buildroot}$name
    echo $program >> "$(grep -lxF $name %{lists}/*)"
done
install -D -m 644 packaging/selinux/palisade-device.cil %{buildroot}%{selinux_module}

%files -f %{lists}/palisade
%license LICENSE
%dir /usr/lib/palisade
%dir /usr/lib/palisade/compat
%dir /usr/libexec/palisade
%dir /usr/share/palisade

%files agents -f %{lists}/palisade-agents
%license LICENSE
%dir /usr/lib/ocf/resource.d/palisade
%dir /usr/lib/palisade
%dir /usr/lib/palisade/compat
%dir /usr/libexec/palisade

%files cluster
%license LICENSE

%files tiebreaker -f %{lists}/palisade-tiebreaker
%license LICENSE

%files proxy -f %{lists}/palisade-proxy
%license LICENSE
%dir /usr/lib/palisade
%dir /usr/lib/palisade/compat

%files drbd-utils -f %{lists}/palisade-drbd-utils
%license LICENSE

%files linstor -f %{lists}/palisade-linstor
%license LICENSE

%files cockpit -f %{lists}/palisade-cockpit
%license LICENSE

%files platforms -f %{lists}/palisade-platforms
%license LICENSE
%dir /usr/share/palisade
%dir /usr/share/palisade/python
%dir /usr/share/palisade/python/palisade_platforms

%files cinder -f %{lists}/palisade-cinder
%license LICENSE

%files opennebula -f %{lists}/palisade-opennebula
%license LICENSE

%files ovirt -f %{lists}/palisade-ovirt
%license LICENSE

%files selinux
%license LICENSE
%{selinux_module}

%post -f packaging/debian/palisade.postinst

%preun -f packaging/debian/palisade.prerm

%postun -f packaging/debian/palisade.postrm

%post agents -f packaging/debian/palisade-agents.postinst

%preun agents -f packaging/debian/palisade-agents.prerm

%post tiebreaker -f packaging/debian/palisade-tiebreaker.postinst

%preun tiebreaker -f packaging/debian/palisade-tiebreaker.prerm

%postun tiebreaker -f packaging/debian/palisade-tiebreaker.postrm

%post proxy -f packaging/debian/palisade-proxy.postinst

%preun proxy -f packaging/debian/palisade-proxy.prerm

%postun proxy -f packaging/debian/palisade-proxy.postrm

%post drbd-utils -f packaging/debian/palisade-drbd-utils.postinst

%post linstor -f packaging/debian/palisade-linstor.postinst

%postun linstor -f packaging/debian/palisade-linstor.postrm

# Priority 200 is for packages. A module of the same name that the administrator installed has 400, and stays.
%post selinux
semodule -X 200 -i %{selinux_module} ||
    echo 'palisade-selinux: cannot install the policy module. To retry, run: semodule -X 200 -i %{selinux_module}' >&2

%postun selinux
[ "$1" != 0 ] || semodule -X 200 -r palisade-device || :

%changelog
* Sun Jan 10 2027 Palisade maintainers <maintainers@palisade.example> - %{version}-1
- See CHANGELOG.md for details.

* Thu Dec 31 2026 Palisade maintainers <maintainers@palisade.example> - 0.2.0-1
- See CHANGELOG.md for details.

* Sun Dec 20 2026 Palisade maintainers <maintainers@palisade.example> - 0.1.0-1
- Initial release. See CHANGELOG.md for details.
