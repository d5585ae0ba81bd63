# Palisade: build, install, test and show. `make help` lists the targets.

DESTDIR ?=
PREFIX ?= /usr
CARGO ?= cargo
export CARGO_TARGET_DIR ?= $(CURDIR)/target

HELPERS := palisade-agents palisade-fence-peer palisade-snapshot palisade-notify
SERVERS := palisade palisaded palisade-tiebreaker palisade-proxy
BINARIES := $(SERVERS) $(HELPERS) palisade-manager
# `make install PROFILE=dev` takes what tests use: built in a fraction of the time, and slower.
export PROFILE ?= release
PROFILE_DIR := $(if $(filter dev,$(PROFILE)),debug,$(PROFILE))
# `make ARCH=arm64 ...` cross-compiles (docs/install-reference.md). Other builds export an ARCH, so the environment does not count.
ARCH :=
CPU := $(if $(ARCH),$(patsubst amd64,x86_64,$(patsubst arm64,aarch64,$(ARCH))),$(shell uname -m))
TRIPLE := $(CPU)-unknown-linux-gnu
ifneq ($(filter-out amd64 arm64,$(ARCH)),)
$(error invalid ARCH '$(ARCH)': expected amd64 or arm64)
endif
ifneq ($(CPU),$(shell uname -m))
CROSS := $(TRIPLE)
export CARGO_TARGET_$(shell echo $(TRIPLE) | tr a-z- A-Z_)_LINKER ?= $(CPU)-linux-gnu-gcc
# The programs print their own manual pages and completions.
EMULATOR := qemu-$(CPU)-static -L /usr/$(CPU)-linux-gnu
endif
RELEASE := $(CARGO_TARGET_DIR)/$(CROSS:%=%/)$(PROFILE_DIR)
VERSION := $(shell packaging/version)
# Development builds leave it out, so that a commit recompiles nothing.
WITH_VERSION := $(if $(filter dev,$(PROFILE)),,PALISADE_VERSION=$(VERSION))
CARGO_BUILD := $(WITH_VERSION) $(CARGO) build --profile $(PROFILE) --locked $(CROSS:%=--target %)
LICENCES := packaging/licences $(CROSS:%=--target %)
CONTAINER_TOOL ?= podman
IMAGE ?= localhost/palisade-tiebreaker
CSI_IMAGE ?= localhost/palisade-csi
ROOT := $(DESTDIR)$(PREFIX)
REFERENCE_NAMES := drbdadm drbdsetup drbdmeta
DRBD_AGENTS := drbd drbd-attr
OCF_AGENTS := $(DRBD_AGENTS) Filesystem IPaddr2 link mysql pgsql systemd
SHARE := $(ROOT)/share
TOOLS := palisade $(REFERENCE_NAMES)
GENERATED := $(RELEASE)/generated
# What `make deb` and `make rpm` leave.
PACKAGES := $(abspath $(CARGO_TARGET_DIR))/packages
# Debian reads packages' completions there; elsewhere it is site-functions.
ZSH_FOLDER ?= $(if $(wildcard /etc/debian_version),vendor-completions,site-functions)
FENCE_HANDLERS := crm-fence-peer.sh crm-fence-peer.9.sh crm-unfence-peer.sh crm-unfence-peer.9.sh \
	stonith_admin-fence-peer.sh outdate-peer.sh rhcs_fence tnf-drbd-fence.py
SNAPSHOT_HANDLERS := snapshot-resync-target-lvm.sh unsnapshot-resync-target-lvm.sh
NOTIFY_HANDLERS := notify.sh $(addprefix notify-,$(addsuffix .sh,split-brain out-of-sync io-error pri-lost \
	pri-lost-after-sb pri-on-incon-degr quorum-lost emergency-reboot emergency-shutdown))
# Units that have a name of drbd-utils as well: drbd for palisade.
BOOT_UNITS := palisade.service palisade@.service palisade@.target palisade-configured.target \
	$(addprefix palisade-,promote@.service wait-promotable@.service services@.target demote-or-escalate@.service \
	lvchange@.service reconfigure-suspend-or-error@.service)
UNITS := palisaded@.service palisade-outdater.service palisade-notify.service palisade-peers@.service \
	palisade-manager.service palisade-proxy.service palisade-metrics.service \
	palisade-catch-up.service palisade-pending.service palisade-sentinel.service palisade-doctor.service palisade-doctor.timer \
	palisade-snapshots.service palisade-snapshots.timer \
	palisade-backups.service palisade-backups@.service palisade-backups.timer \
	palisade-volumes.service palisade-volumes.socket $(BOOT_UNITS)
# These start at every boot, without being enabled.
WANTED_UNITS := palisade-catch-up.service palisade-manager.service
WANTS := $(ROOT)/lib/systemd/system/multi-user.target.wants
# Once more beside the agent and the handlers, which may be installed without the engine.
AGENT_PAGES := agents.md fencing.md notify.md snapshot.md
FIREWALL_SERVICES := $(notdir $(wildcard packaging/firewalld/*))
UDEV_RULES := $(addprefix lib/udev/rules.d/,60-palisade.rules 61-palisade-contents.rules 99-palisade-scheduler.rules)
LINTERS := $(addprefix lint-,rust tiers format imports shell python alerts docs dependencies)

# One program under the names of its handlers, and in compat/ once more for the compatibility package.
handlers = for name in $(2); do \
	ln -sfn $(1) $(ROOT)/lib/palisade/$$name && \
	ln -sfn ../$(1) $(ROOT)/lib/palisade/compat/$$name || exit 1; done

completions = for name in $(1); do \
	install -D -m 644 -t $(SHARE)/bash-completion/completions $(GENERATED)/bash/$$name && \
	install -D -m 644 -t $(SHARE)/zsh/$(ZSH_FOLDER) $(GENERATED)/zsh/_$$name && \
	install -D -m 644 -t $(SHARE)/fish/vendor_completions.d $(GENERATED)/fish/$$name.fish || exit 1; done

# Copies a file of packaging/systemd to standard output, with the paths of this installation.
with_paths = sed 's|@SBINDIR@|$(PREFIX)/sbin|; s|@LIBDIR@|$(PREFIX)/lib/palisade|' packaging/systemd/$(1)

.PHONY: help build build-tiebreaker install install-tiebreaker install-units install-firewall install-drbd-names \
	install-linstor install-proxmox install-cockpit install-platforms uninstall deb deb-tiebreaker rpm image setup demo demo-down \
	image-csi release sbom book demo-kubernetes stage check test test-labs soak hunt bench fmt lint $(LINTERS) audit clean

help:  ## show this list
	@sed -n 's/^\([a-z-]*\):.*## \(.*\)/  \1\t\2/p' $(MAKEFILE_LIST) | expand -t 22

build:  ## build all programs (release)
	$(CARGO_BUILD) $(addprefix -p ,$(BINARIES))

build-tiebreaker:
	$(CARGO_BUILD) -p palisade-tiebreaker

install: build install-units install-firewall  ## install under $(DESTDIR)$(PREFIX)
	$(install_tiebreaker)
	install -D -m 755 -t $(ROOT)/sbin $(addprefix $(RELEASE)/,$(filter-out palisade-tiebreaker,$(SERVERS)))
	ln -sfn palisade $(ROOT)/sbin/fence_palisade
	install -D -m 755 -t $(ROOT)/lib/palisade $(addprefix $(RELEASE)/,$(HELPERS) palisade-manager)
	install -m 755 -t $(ROOT)/lib/palisade packaging/xen/block-drbd
	install -d $(ROOT)/lib/palisade/compat $(ROOT)/lib/ocf/resource.d/palisade
	for name in $(REFERENCE_NAMES); do \
		ln -sfn ../../../sbin/palisade $(ROOT)/lib/palisade/compat/$$name || exit 1; done
	ln -sfn ../../../sbin/palisade-proxy $(ROOT)/lib/palisade/compat/drbd-proxy-ctl
	$(call handlers,palisade-fence-peer,$(FENCE_HANDLERS))
	$(call handlers,palisade-notify,$(NOTIFY_HANDLERS))
	$(call handlers,palisade-snapshot,$(SNAPSHOT_HANDLERS))
	for name in $(OCF_AGENTS); do \
		ln -sfn ../../../palisade/palisade-agents $(ROOT)/lib/ocf/resource.d/palisade/$$name || exit 1; done
	install -d $(SHARE)/man/man7
	for name in $(OCF_AGENTS); do \
		$(EMULATOR) $(RELEASE)/palisade-agents $$name manual > $(SHARE)/man/man7/ocf_palisade_$$name.7 || exit 1; done
	install -m 755 -t $(ROOT)/lib/ocf/resource.d/palisade agents/scripts/iSCSITarget
	ln -sfn ../../../../sbin/palisade $(ROOT)/lib/ocf/resource.d/palisade/access
	install -D -m 644 -t $(SHARE)/doc/palisade packaging/notify.toml $(wildcard docs/*.md docs/*.svg docs/*.png)
	install -D -m 644 -t $(SHARE)/doc/palisade-agents packaging/notify.toml $(addprefix docs/,$(AGENT_PAGES))
	$(LICENCES) palisade palisaded palisade-manager > $(SHARE)/doc/palisade/licences.txt
	$(LICENCES) $(HELPERS) > $(SHARE)/doc/palisade-agents/licences.txt
	install -D -m 644 -t $(SHARE)/doc/palisade-proxy docs/slow-lines.md
	$(LICENCES) palisade-proxy > $(SHARE)/doc/palisade-proxy/licences.txt
	cp -r --preserve=mode packaging/examples packaging/prometheus $(SHARE)/doc/palisade/
	cp -r --preserve=mode crm-examples $(SHARE)/doc/palisade-agents/
	rm -rf $(GENERATED)
	for what in man bash zsh fish; do $(EMULATOR) $(RELEASE)/palisade generate $$what $(GENERATED)/$$what || exit 1; done
	install -D -m 644 -t $(SHARE)/man/man8 $(GENERATED)/man/man8/palisade*.8 $(GENERATED)/man/man8/fence_palisade.8
	$(EMULATOR) $(RELEASE)/palisade-proxy manual > $(SHARE)/man/man8/palisade-proxy.8
	install -D -m 644 $(GENERATED)/man/man5/drbd.conf.5 $(SHARE)/man/man5/palisade-drbd.conf.5
	for name in $(REFERENCE_NAMES); do \
		install -D -m 644 $(GENERATED)/man/man8/$$name.8 $(SHARE)/man/man8/palisade-$$name.8 && \
		echo ".so man8/palisade-$$name.8" > $(SHARE)/man/man8/$$name.8 || exit 1; done
	echo '.so man5/palisade-drbd.conf.5' > $(SHARE)/man/man5/drbd.conf.5
	$(call completions,$(TOOLS))
	sed 's|@SBINDIR@|$(PREFIX)/sbin|' packaging/compat/linbit-drbd > $(ROOT)/lib/palisade/compat/linbit-drbd
	chmod 755 $(ROOT)/lib/palisade/compat/linbit-drbd

install-tiebreaker: build-tiebreaker  ## install only the tiebreaker
	$(install_tiebreaker)

define install_tiebreaker
install -D -m 755 -t $(ROOT)/sbin $(RELEASE)/palisade-tiebreaker
install -d $(ROOT)/lib/systemd/system $(SHARE)/man/man8
$(call with_paths,palisade-tiebreaker.service) > $(ROOT)/lib/systemd/system/palisade-tiebreaker.service
install -D -m 644 -t $(ROOT)/lib/firewalld/services packaging/firewalld/palisade-tiebreaker.xml
install -D -m 644 -t $(SHARE)/palisade-tiebreaker/ufw packaging/ufw/palisade-tiebreaker
install -D -m 644 -t $(SHARE)/doc/palisade-tiebreaker docs/tiebreaker.md
$(LICENCES) palisade-tiebreaker > $(SHARE)/doc/palisade-tiebreaker/licences.txt
$(EMULATOR) $(RELEASE)/palisade-tiebreaker manual > $(SHARE)/man/man8/palisade-tiebreaker.8
endef

# The links lead to where the units are once installed (docs/boot.md).
install-units:
	install -d $(ROOT)/lib/systemd/system $(ROOT)/lib/udev/rules.d $(ROOT)/lib/palisade/compat/systemd
	for file in $(UNITS:%=lib/systemd/system/%) $(UDEV_RULES) lib/palisade/palisade-boot; do \
		$(call with_paths,$${file##*/}) > $(ROOT)/$$file || exit 1; done
	chmod 755 $(ROOT)/lib/palisade/palisade-boot
	install -d $(WANTS)
	ln -sf -t $(WANTS) $(WANTED_UNITS:%=../%)
	install -D -m 644 packaging/tmpfiles.conf $(ROOT)/lib/tmpfiles.d/palisade.conf
	install -D -m 644 packaging/sysctl.conf $(ROOT)/lib/sysctl.d/60-palisade.conf
	ln -sfn ../palisade-boot $(ROOT)/lib/palisade/compat/drbd-service-shim.sh
	for unit in $(BOOT_UNITS); do \
		ln -sfn $(PREFIX)/lib/systemd/system/$$unit \
			$(ROOT)/lib/palisade/compat/systemd/drbd$${unit#palisade} || exit 1; done

# ufw reads only /etc, where a file may be the administrator's. The Debian packages add their copies there as conffiles.
install-firewall:
	install -D -m 644 -t $(ROOT)/lib/firewalld/services $(addprefix packaging/firewalld/,$(FIREWALL_SERVICES))
	install -D -m 644 -t $(SHARE)/palisade/ufw packaging/ufw/palisade packaging/ufw/palisade-metrics
	install -D -m 644 -t $(SHARE)/palisade-agents/ufw packaging/ufw/palisade-outdater

# Where every guide expects them. They take the place of the package drbd-utils, so only a package may install them.
install-drbd-names:
	install -d $(ROOT)/sbin $(ROOT)/lib/drbd/scripts $(ROOT)/lib/ocf/resource.d/linbit $(ROOT)/lib/systemd/system $(SHARE)/man/man8
	for name in $(REFERENCE_NAMES); do ln -sfn palisade $(ROOT)/sbin/$$name || exit 1; done
	for name in drbd-proxy drbd-proxy-ctl; do ln -sfn palisade-proxy $(ROOT)/sbin/$$name || exit 1; done
	echo '.so man8/palisade-proxy.8' > $(SHARE)/man/man8/drbd-proxy-ctl.8
	for name in $(FENCE_HANDLERS) $(SNAPSHOT_HANDLERS) $(NOTIFY_HANDLERS); do \
		ln -sfn ../palisade/$$name $(ROOT)/lib/drbd/$$name || exit 1; done
	for unit in $(BOOT_UNITS); do \
		ln -sfn $$unit $(ROOT)/lib/systemd/system/drbd$${unit#palisade} || exit 1; done
	ln -sfn ../../palisade/palisade-boot $(ROOT)/lib/drbd/scripts/drbd-service-shim.sh
	for name in $(DRBD_AGENTS); do \
		ln -sfn ../../../palisade/palisade-agents $(ROOT)/lib/ocf/resource.d/linbit/$$name || exit 1; done
	install -D -m 644 -t $(SHARE)/palisade-drbd-utils packaging/drbd.conf packaging/global_common.conf

# For the package that is installed where LINSTOR is.
install-linstor:
	install -d $(ROOT)/lib/systemd/system/linstor-satellite.service.d
	$(call with_paths,linstor-satellite.conf) > $(ROOT)/lib/systemd/system/linstor-satellite.service.d/10-palisade.conf

# For the package that is installed on nodes of Proxmox VE.
install-proxmox:
	install -D -m 644 -t $(SHARE)/perl5/PVE/Storage/Custom packaging/proxmox/PalisadePlugin.pm

# For the package that is installed where Cockpit is.
install-cockpit:
	install -D -m 644 -t $(SHARE)/cockpit/palisade $(wildcard packaging/cockpit/*)

# For the packages of the drivers for OpenStack, OpenNebula and oVirt. PYTHON_DIR is on Cinder's module path.
PYTHON_DIR ?= /usr/lib/python3/dist-packages
install-platforms:
	platforms/install '$(DESTDIR)' $(PREFIX) $(PYTHON_DIR)

uninstall:  ## remove the installed files
	rm -f $(addprefix $(ROOT)/sbin/,$(SERVERS)) $(addprefix $(ROOT)/lib/systemd/system/,$(UNITS) palisade-tiebreaker.service)
	rm -f $(WANTED_UNITS:%=$(WANTS)/%) $(ROOT)/sbin/fence_palisade $(SHARE)/man/man8/fence_palisade.8
	rm -f $(addprefix $(ROOT)/,$(UDEV_RULES)) $(ROOT)/lib/tmpfiles.d/palisade.conf $(ROOT)/lib/sysctl.d/60-palisade.conf
	rm -f $(addprefix $(ROOT)/lib/firewalld/services/,$(FIREWALL_SERVICES))
	rm -rf $(addprefix $(SHARE)/,palisade/ufw palisade-agents/ufw palisade-tiebreaker/ufw)
	rm -rf $(ROOT)/lib/palisade $(SHARE)/doc/palisade $(SHARE)/doc/palisade-agents $(SHARE)/doc/palisade-tiebreaker \
		$(SHARE)/doc/palisade-proxy $(ROOT)/lib/ocf/resource.d/palisade $(SHARE)/cockpit/palisade
	rm -f $(SHARE)/man/man5/palisade-drbd.conf.5 $(SHARE)/man/man5/drbd.conf.5 $(TOOLS:%=$(SHARE)/man/man8/%.8)
	rm -f $(OCF_AGENTS:%=$(SHARE)/man/man7/ocf_palisade_%.7)
	rm -f $(SHARE)/man/man8/palisaded.8 $(SHARE)/man/man8/palisade-tiebreaker.8 $(SHARE)/man/man8/palisade-proxy.8
	grep -lsZ '^\.TH .* Palisade$$' $(SHARE)/man/man8/palisade-*.8 | xargs -0 rm -f
	rm -f $(TOOLS:%=$(SHARE)/bash-completion/completions/%) $(TOOLS:%=$(SHARE)/zsh/$(ZSH_FOLDER)/_%)
	rm -f $(TOOLS:%=$(SHARE)/fish/vendor_completions.d/%.fish)

# The folder holds nothing but debian/ (packaging/debian/rules).
# A cross build needs only the tools of this machine, which dpkg would ask for in the other architecture.
deb:  ## build the Debian packages in target/packages/deb
	rm -rf $(PACKAGES)/deb
	install -d $(PACKAGES)/deb/palisade
	cp -r packaging/debian $(PACKAGES)/deb/palisade/
	sed -i '1s/(.*)/($(VERSION))/' $(PACKAGES)/deb/palisade/debian/changelog
	cd $(PACKAGES)/deb/palisade && PALISADE_SOURCES=$(CURDIR) dpkg-buildpackage -b -us -uc \
		$(if $(CROSS),--host-arch $(ARCH) --no-check-builddeps) $(DEB_PROFILE:%=--build-profiles=%)
	rm -rf $(PACKAGES)/deb/palisade

deb-tiebreaker:  ## build only the tiebreaker's Debian package; ARCH=arm64 cross-compiles
	$(MAKE) deb DEB_PROFILE=pkg.palisade.tiebreaker

# The program is static, so the image needs no base. --target keeps it apart from that of `make build`.
image:  ## build a container image of the tiebreaker, and save it in target/packages/image
	$(WITH_VERSION) $(CARGO) rustc --profile $(PROFILE) --locked --target $(TRIPLE) -p palisade-tiebreaker --bin palisade-tiebreaker -- \
		-C target-feature=+crt-static -C strip=debuginfo
	rm -rf $(PACKAGES)/image
	install -d -m 755 $(addprefix $(PACKAGES)/image/,empty $(addprefix root/,etc/palisade run var/lib usr/sbin usr/share/doc))
	install -m 755 -t $(PACKAGES)/image/root/usr/sbin $(CARGO_TARGET_DIR)/$(TRIPLE)/$(PROFILE_DIR)/palisade-tiebreaker
	install -m 644 -t $(PACKAGES)/image/root/etc $(addprefix packaging/container/,drbd.conf passwd group)
	install -D -m 644 -t $(PACKAGES)/image/root/usr/share/doc/palisade-tiebreaker LICENSE docs/tiebreaker.md
	$(LICENCES) palisade-tiebreaker > $(PACKAGES)/image/root/usr/share/doc/palisade-tiebreaker/licences.txt
	$(CONTAINER_TOOL) build $(ARCH:%=--platform linux/%) --tag $(IMAGE) --file packaging/container/Containerfile $(PACKAGES)/image
	$(CONTAINER_TOOL) save --output $(PACKAGES)/image/palisade-tiebreaker.tar $(IMAGE)
	rm -rf $(PACKAGES)/image/root $(PACKAGES)/image/empty

image-csi: build  ## build a container image of the driver for Kubernetes, and save it in target/packages/image-csi
	$(if $(CROSS),$(error make image-csi cannot cross-compile; run it on an $(ARCH) machine))
	$(CARGO_BUILD) -p palisade-csi
	kubernetes/build-image $(RELEASE) $(CSI_IMAGE) $(PACKAGES)/image-csi/palisade-csi.tar $(CONTAINER_TOOL)

rpm:  ## build the RPM packages in target/packages/rpm
	$(if $(CROSS),$(error make rpm cannot cross-compile; run it on an $(ARCH) machine))
	rm -rf $(PACKAGES)/rpm
	rpmbuild -bb --build-in-place --nodeps --define '_topdir $(PACKAGES)/rpm' --define 'commit_version $(VERSION)' \
		packaging/palisade.spec

release:  ## build signed repositories, images and the chart in target/packages/release; needs KEY=GPG-KEY
	$(if $(CROSS),$(error make release cannot cross-compile; run it on an $(ARCH) machine))
	packaging/release "$$KEY"

sbom:
	@$(LICENCES) --sbom $(VERSION) $(BINARIES) palisade-csi

book: stage  ## build the manual as a web site in target/book; needs mdBook and pandoc
	packaging/book --build $(CARGO_TARGET_DIR)/stage $(CARGO_TARGET_DIR)/book

setup:  ## install the build, test and demo dependencies (Debian 12)
	packaging/setup

demo: setup  ## run the demo: Pacemaker fails over a replicated volume (as root)
	demo/demo run $(DEMO_ARGS)

demo-kubernetes: setup stage  ## run Kubernetes in a lab, and fail over a StatefulSet (as root; needs micromamba)
	kubernetes/tests/run $(CARGO_TARGET_DIR)/stage demo $(DEMO_ARGS)

demo-down:  ## remove everything the demo created
	demo/demo down

# Selecting a test gives the dependencies the features that they have in every other test, so they are built only once.
stage:  ## install a development build in target/stage, for the labs
	$(CARGO) build --locked --workspace --bins --test cluster
	rm -rf $(CARGO_TARGET_DIR)/stage
	$(MAKE) -o build install PROFILE=dev PREFIX=/usr DESTDIR=$(abspath $(CARGO_TARGET_DIR))/stage

check:  ## lint and test what has changed since main, or since BASE
	ocf-tests/check $(BASE)

test: setup  ## lint, and run the quick tests and a failover under Pacemaker; 20 minutes (as root)
	ocf-tests/run-tests test

test-labs: setup  ## run the slower tests and the other labs, or THIRD=1, 2 or 3 of them (as root)
	ocf-tests/run-tests labs $(THIRD:%=--third=%)

soak: setup  ## run SHARD=1 to 5 of the long tests (as root)
	$(if $(filter 1 2 3 4 5,$(SHARD)),,$(error choose a shard: make soak SHARD=1, 2, 3, 4 or 5))
	ocf-tests/run-tests $(SHARD:%=soak-%)

MINUTES := 60
hunt: setup  ## run random campaigns and further repetitions for MINUTES=60 (as root)
	ocf-tests/run-tests hunt --minutes='$(MINUTES)'

bench: setup  ## benchmark throughput and latency against the raw disk and a comparable system (as root)
	bench/bench $(BENCH_ARGS)

fmt:  ## format the sources
	$(CARGO) fmt --all

lint: $(LINTERS)  ## check formatting, clippy, scripts, Python, links, citations, licences and the tiers of the tests

# Not part of `lint`, because its result changes without a commit.
audit:  ## check the dependencies against the RustSec advisories, which it downloads
	packaging/cargo-tool deny check advisories

lint-tiers:
	ocf-tests/run-tests --check

# The build runs clippy (packaging/lint-tests), and cargo repeats the warnings of what it has built before.
lint-rust: lint-format
	$(CARGO) build --workspace --all-targets --locked --config 'build.warnings="deny"'

lint-format:
	$(CARGO) fmt --all --check

lint-shell:
	shellcheck $$(git grep -InE '^#!/bin/(ba)?sh' | sed -n 's/:1:.*//p')

lint-imports lint-python lint-dependencies:
	packaging/$@

lint-alerts:
	cd packaging/prometheus && promtool test rules palisade.test.yml

lint-docs:
	packaging/pypi-tool lychee --offline --include-fragments --no-progress $$(git ls-files '*.md')
	ocf-tests/check-citations
	packaging/book

clean:  ## remove build artifacts
	$(CARGO) clean
