package PVE::Storage::Custom::PalisadePlugin;

# Disks of Proxmox VE guests as replicated volumes. Every change of a volume is a call of `palisade volume`.
# docs/proxmox.md says how to set it up.
#
# It must never delete a volume unless Proxmox VE asks for that, also not to clean up after a failure: under the name of
# the volume that could not be made, there may be an older one with data.

use strict;
use warnings;

use JSON::PP    ();
use POSIX       ();
use Time::HiRes ();

use PVE::Tools ();
use base qw(PVE::Storage::Plugin);

# The newest storage API that this file was written for.
use constant API_VERSION_MAX => 15;

# Reading commands take a hundredth of a second. An engine that hangs has 10 s to answer.
use constant READ_TIMEOUT => 30;

# At boot, a guest may be started before its volumes.
use constant UP_TIMEOUT => 20;

# A node stays Primary for about a second after the last program has closed the volume.
use constant DEMOTE_TIMEOUT => 10;

use constant POLL_SECONDS => 0.5;

# Each node of the storage has the same volumes.
push @PVE::Storage::Plugin::SHARED_STORAGE, type();

# --- What it is

sub api {
    # Proxmox VE refuses a plug-in that is newer than itself. Since version 10 nothing came that this one needs.
    my $version = PVE::Storage::APIVER();
    return $version < API_VERSION_MAX ? $version : API_VERSION_MAX;
}

sub type { return 'palisade' }

sub plugindata {
    return {
        content => [{ images => 1, rootdir => 1 }, { images => 1 }],
        format  => [{ raw => 1 }, 'raw'],
    };
}

# The names are shared by all plug-ins. One that is defined twice keeps the services of Proxmox VE from starting.
sub properties {
    return {
        'palisade-replicas' => {
            description => 'Nodes that store the replicas of new disks.',
            type        => 'string',
            format      => 'pve-node-list',
        },
        'palisade-tiebreaker' => {
            description => 'Diskless node that decides which side keeps quorum in a network partition.',
            type        => 'string',
            format      => 'dns-name',
        },
    };
}

sub options {
    return {
        'palisade-replicas'   => {},
        'palisade-tiebreaker' => { optional => 1 },
        # Storage of ZFS and Ceph has defined it.
        pool    => { optional => 1 },
        nodes   => { optional => 1 },
        content => { optional => 1 },
        disable => { optional => 1 },
        shared  => { optional => 1 },
    };
}

# --- The command

# Runs `palisade volume`, and gives what it prints.
sub _palisade {
    my ($command, $words, %settings) = @_;

    # The services of Proxmox VE run with `perl -T`, which wants each word to be looked at. None reaches a shell.
    my @words = map { m/\A(.*)\z/s } @$words;

    my ($printed, @reasons) = ('');
    my $succeeded = eval {
        PVE::Tools::run_command(
            ['palisade', 'volume', $command, @words],
            outfunc => sub { $printed .= "$_[0]\n" },
            errfunc => sub {
                my ($line) = @_;
                if ($line =~ m/\A(?:palisade volume|error): (.*)/) { push @reasons, $1 }
                else { print STDERR "$line\n" }    # what begins, for the log of the task
            },
            %settings,
        );
        1;
    };
    return $printed if $succeeded;
    die @reasons ? "palisade volume $command: @reasons\n" : $@;
}

# The rows of `list` and `pools`.
sub _rows {
    my ($command) = @_;
    my $text = _palisade($command, ['--json'], timeout => READ_TIMEOUT) =~ s/\s+\z//r;
    my $rows = eval { JSON::PP::decode_json($text) };
    die "palisade volume $command: expected a JSON array, got: $text\n" if ref $rows ne 'ARRAY';
    return $rows;
}

# A volume as this node sees it, when it is as wanted or the time is over; none if this node does not have it.
sub _volume {
    my ($name, $seconds_max, $is_wanted) = @_;
    my $end = Time::HiRes::time() + $seconds_max;
    while (1) {
        my ($row) = grep { $_->{name} eq $name } @{ _rows('list') };
        return $row if !$row || $is_wanted->($row) || Time::HiRes::time() >= $end;
        Time::HiRes::sleep(POLL_SECONDS);
    }
}

sub _is_up { return $_[0]->{state} ne 'Down' }

# A volume that can be used on this node.
sub _usable {
    my ($name, $seconds_max) = @_;
    my $row = _volume($name, $seconds_max, \&_is_up);
    die "volume '$name' not found on this node; see 'palisade volume list'\n" if !$row;
    die "volume '$name' is down on this node; start it with 'drbdadm up $name'\n" if !_is_up($row);
    return $row;
}

# --- Names

# Proxmox VE's 'fast:vm-100-disk-0' is the volume 'fast.vm-100-disk-0'. So several storages can have the same nodes, and
# a volume that was made by hand is never taken for a disk of a guest.
sub _name {
    my ($class, $storeid, $volname) = @_;
    return "$storeid." . ($class->parse_volname($volname))[1];
}

sub parse_volname {
    my ($class, $volname) = @_;
    if ($volname =~ m/\A(vm-([0-9]+)-[A-Za-z0-9_.+-]+)\z/) {
        return ('images', $1, $2, undef, undef, undef, 'raw');
    }
    die "invalid disk name '$volname': expected 'vm-<vmid>-<name>'\n";
}

sub path {
    my ($class, $scfg, $volname, $storeid, $snapname) = @_;
    _no_snapshots() if defined $snapname;
    my ($vtype, undef, $vmid) = $class->parse_volname($volname);

    # This link belongs to the volume. Its /dev/drbdN may be that of another one later.
    my $path = '/dev/drbd/by-res/' . $class->_name($storeid, $volname) . '/0';
    return wantarray ? ($path, $vmid, $vtype) : $path;
}

# --- The storage

sub _nodes {
    my ($scfg, @properties) = @_;
    return grep { length } map { split m/[\s,;]+/, $scfg->{$_} // '' } @properties;
}

sub _is_among {
    my (@nodes) = @_;
    my (undef, $own) = POSIX::uname();
    return scalar grep { $_ eq $own } @nodes;
}

sub activate_storage {
    my ($class, $storeid, $scfg, $cache) = @_;
    my @nodes = _nodes($scfg, 'palisade-replicas', 'palisade-tiebreaker');

    # A replica may have been moved to a node that gets no new ones.
    return 1 if _is_among(@nodes) || @{ $class->list_images($storeid, $scfg, undef, undef, $cache) };
    my $list = join ',', @nodes;
    die "storage '$storeid' is not available on this node; restrict it with 'pvesm set $storeid --nodes $list'\n";
}

sub deactivate_storage { return 1 }

sub status {
    my ($class, $storeid, $scfg, $cache) = @_;

    # A tiebreaker needs no pool.
    return (0, 0, 0, 1) if !_is_among(_nodes($scfg, 'palisade-replicas'));
    my $wanted = $scfg->{pool};
    my @all    = @{ _rows('pools') };
    my @pools  = defined $wanted ? grep { $_->{name} eq $wanted } @all : @all;
    if (@pools != 1) {
        my $found = join(', ', map { $_->{name} } @all) || 'none';
        die "storage '$storeid' needs 'pool' set to a pool on this node; 'palisade volume pools' shows: $found\n";
    }
    my ($total, $free) = @{ $pools[0] }{qw(size free)};
    return ($total, $free, $total - $free, 1);
}

sub list_images {
    my ($class, $storeid, $scfg, $vmid, $vollist, $cache) = @_;
    my $rows = $cache->{palisade} //= _rows('list');
    my @images;
    for my $row (@$rows) {
        my ($volname, $owner) = $row->{name} =~ m/\A\Q$storeid\E\.(vm-([0-9]+)-.+)\z/ or next;
        my $volid = "$storeid:$volname";
        next if $vollist ? !grep { $_ eq $volid } @$vollist : defined $vmid && $owner != $vmid;

        # The size of a volume that is down is not known.
        push @images, { volid => $volid, vmid => $owner, format => 'raw', size => $row->{size} // 0 };
    }
    return \@images;
}

# --- Disks

sub alloc_image {
    my ($class, $storeid, $scfg, $vmid, $fmt, $volname, $kibibytes) = @_;
    die "storage '$storeid' supports only the format 'raw', not '$fmt'\n" if $fmt ne 'raw';
    $volname ||= $class->find_free_diskname($storeid, $scfg, $vmid, $fmt);
    my $owner = ($class->parse_volname($volname))[2];
    die "disk name '$volname' does not match guest $vmid\n" if $owner != $vmid;

    my @words = ($class->_name($storeid, $volname), '--size=' . $kibibytes / 1024 . 'M');
    push @words, '--on=' . join ',', _nodes($scfg, 'palisade-replicas');
    push @words, "--tiebreaker=$_" for _nodes($scfg, 'palisade-tiebreaker');
    push @words, "--pool=$scfg->{pool}" if defined $scfg->{pool};

    # Containers do not move while they run, and two nodes that mount one file system at once destroy it.
    my $content = $scfg->{content} // { images => 1 };
    push @words, '--live-migration' if $content->{images};
    _palisade('create', \@words);
    return $volname;
}

sub free_image {
    my ($class, $storeid, $scfg, $volname, $is_base, $format) = @_;
    my $name = $class->_name($storeid, $volname);
    _volume($name, DEMOTE_TIMEOUT, sub { !defined $_[0]->{primary} });

    # The nodes are for what an interrupted command has left, and this node does not know.
    my $nodes = join ',', _nodes($scfg, 'palisade-replicas', 'palisade-tiebreaker');
    _palisade('delete', [$name, '--yes', "--on=$nodes"]);
    return;
}

sub volume_size_info {
    my ($class, $scfg, $storeid, $volname, $timeout) = @_;
    my $size = _usable($class->_name($storeid, $volname), 0)->{size};
    die "the size of '$volname' is unknown until one of its replicas is connected\n" if !$size;
    return wantarray ? ($size, 'raw', $size, undef) : $size;
}

sub volume_resize {
    my ($class, $scfg, $storeid, $volname, $bytes, $is_running, $snapname) = @_;
    _no_snapshots() if defined $snapname;
    _palisade('grow', [$class->_name($storeid, $volname), $bytes / 1024 / 1024 . 'M']);
    return 1;
}

sub activate_volume {
    my ($class, $storeid, $scfg, $volname, $snapname, $cache, $hints) = @_;
    _no_snapshots() if defined $snapname;

    # Who opens the device to write makes the node Primary.
    _usable($class->_name($storeid, $volname), UP_TIMEOUT);
    return 1;
}

sub deactivate_volume { return 1 }

# --- What Palisade cannot do. Proxmox VE asks first whether a volume has the feature.

sub volume_has_feature {
    my ($class, $scfg, $feature, $storeid, $volname, $snapname, $is_running, $options) = @_;
    return $feature eq 'copy' && !defined $snapname ? 1 : undef;
}

sub _no_snapshots {
    die "guest snapshots are not supported; create a backup instead\n";
}

sub volume_snapshot             { return _no_snapshots() }
sub volume_snapshot_rollback    { return _no_snapshots() }
sub volume_snapshot_delete      { return _no_snapshots() }
sub volume_rollback_is_possible { return _no_snapshots() }
sub rename_snapshot             { return _no_snapshots() }
sub volume_snapshot_info        { return {} }

sub create_base {
    die "templates are not supported; keep them on another storage and create full clones on this one\n";
}

sub clone_image {
    die "linked clones are not supported; create a full clone instead\n";
}

sub rename_volume {
    die "renaming or reassigning a disk is not supported; create a full clone instead\n";
}

1;
