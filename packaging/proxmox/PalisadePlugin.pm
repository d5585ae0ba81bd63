package PVE::Storage::Custom::PalisadePlugin;

# Disks of Proxmox VE guests as replicated volumes. docs/proxmox.md says how to set it up.
#
# Changes of a volume are jobs of the manager's API. What has to work without a majority of the managers calls
# `palisade volume` and `palisade snapshots`: listing and opening disks, and taking and reading snapshots.
#
# It must never delete a disk unless Proxmox VE asks for that, or the failing call has itself created it: under the name of
# a volume that could not be created, there may be an older one with data.

use strict;
use warnings;

use Digest::SHA      ();
use Fcntl            qw(LOCK_EX LOCK_NB O_RDONLY O_WRONLY SEEK_END SEEK_SET);
use File::Path       ();
use HTTP::Tiny       ();
use IO::Handle       ();
use IO::Socket::UNIX ();
use JSON::PP         ();
use POSIX            ();
use Time::HiRes      ();

use PVE::Tools ();
use base qw(PVE::Storage::Plugin);

# The newest storage API that this file was written for.
use constant API_VERSION_MAX => 15;

# An engine that hangs has 10 s to answer, and so has a node that is down.
use constant READ_TIMEOUT => 30;

# At boot, a guest may be started before its volumes.
use constant UP_TIMEOUT => 20;

# A node stays Primary for about a second after the last program has closed the volume.
use constant DEMOTE_TIMEOUT => 10;

# For the end of another job of the volume.
use constant BUSY_TIMEOUT => 30;

# The manager gives up on a request sooner.
use constant REQUEST_TIMEOUT => 120;

use constant POLL_SECONDS => 0.5;

use constant STREAM_FORMAT => 'raw+size';
use constant CHUNK_BYTES   => 1024 * 1024;

# The size of a volume is a multiple of this.
use constant BLOCK_BYTES => 4096;

our $MANAGER_SOCKET = '/run/palisade/manager/api.sock';

# Where `palisade snapshots attach` creates its links.
my $SNAPSHOT_LINKS = '/dev/drbd/snapshots';

# One file for each temporary copy of a snapshot, with the IDs of the processes that have activated it.
my $COPY_USERS = '/run/palisade/proxmox';

# Each node of the storage has the same volumes.
push @PVE::Storage::Plugin::SHARED_STORAGE, type();

# --- What it is

sub api {
    # Proxmox VE refuses a plug-in that is newer than itself. The methods are valid for every version since 10.
    my $version = PVE::Storage::APIVER();
    return $version < API_VERSION_MAX ? $version : API_VERSION_MAX;
}

sub type { return 'palisade' }

sub plugindata {
    return {
        content => [{ images => 1, rootdir => 1 }, { images => 1 }],
        format  => [{ raw => 1 }, 'raw'],

        'sensitive-properties' => {},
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
        'palisade-network' => {
            description => 'Network over which new disks replicate.',
            type        => 'string',
            format      => 'CIDR',
        },
    };
}

sub options {
    return {
        'palisade-replicas'   => {},
        'palisade-tiebreaker' => { optional => 1 },
        'palisade-network'    => { optional => 1 },
        # The ZFS storage defines these two.
        sparse  => { optional => 1 },
        pool    => { optional => 1 },
        nodes   => { optional => 1 },
        content => { optional => 1 },
        disable => { optional => 1 },
        shared  => { optional => 1 },
        # Proxmox VE enforces it when it copies a disk.
        bwlimit => { optional => 1 },
    };
}

# The services of Proxmox VE run with `perl -T`, and pass what the plug-in returns to other programs.
sub _untainted { return ($_[0] =~ m/\A(.*)\z/s)[0] }

# --- The API

sub _connect {
    my $manager = IO::Socket::UNIX->new(Peer => $MANAGER_SOCKET);
    return $manager if $manager;
    PVE::Tools::run_command(['palisade', 'manager', 'start']);
    return IO::Socket::UNIX->new(Peer => $MANAGER_SOCKET) || die "cannot connect to $MANAGER_SOCKET: $!\n";
}

# HTTP::Tiny is part of Perl, but has no option for a unix socket.
package PVE::Storage::Custom::PalisadePlugin::Client {
    use parent -norequire, 'HTTP::Tiny';

    sub _open_handle {
        my ($self) = @_;
        my $manager = PVE::Storage::Custom::PalisadePlugin::_connect();
        return HTTP::Tiny::Handle->new(fh => $manager, timeout => $self->timeout);
    }
}

# Returns the body of the response: a job, or an error with a `code`.
sub _request {
    my ($method, $path, $body) = @_;
    my $client = PVE::Storage::Custom::PalisadePlugin::Client->new(
        timeout         => REQUEST_TIMEOUT,
        keep_alive      => 0,
        default_headers => { 'palisade-user' => 'proxmox' },
        map { $_ => undef } qw(proxy http_proxy https_proxy),
    );
    my $response = $client->request($method, "http://localhost$path", $body ? { content => JSON::PP::encode_json($body) } : {});
    my $answer = eval { JSON::PP::decode_json(_untainted($response->{content} // '')) };
    return $answer if ref $answer eq 'HASH' || ref $answer eq 'ARRAY';

    # Status 599 stands for an exception, also for the one with which Proxmox VE stops a task.
    my $cause = $response->{status} == 599 ? $response->{content} =~ s/\s+\z//r : "HTTP status $response->{status}";
    die "the Palisade manager did not answer: $cause; see 'journalctl -u palisade-manager'\n";
}

# The ID keeps a request that is delayed from deleting a later volume of this name.
sub _delete {
    my ($name, %fields) = @_;
    my $volumes = _request('GET', '/v1/volumes');
    die "palisade delete-volume: $volumes->{message}\n" if ref $volumes ne 'ARRAY';
    my %is_own = map { $_ => 1 } (POSIX::uname())[1], @{ $fields{on} // [] };
    my ($volume) = grep { $_->{name} eq $name && grep { $is_own{$_} } @{ $_->{nodes} } } @$volumes;
    return _job('delete-volume', $name, %fields, $volume ? (id => $volume->{id}) : ());
}

# Runs a job to its end.
sub _job {
    my ($action, $name, %fields) = @_;
    my $end = Time::HiRes::time() + BUSY_TIMEOUT;
    my $job;
    while (1) {
        $job = _request('POST', '/v1/jobs', { action => $action, name => $name, %fields });
        last if ($job->{code} // '') ne 'conflict' || Time::HiRes::time() >= $end;
        Time::HiRes::sleep(POLL_SECONDS);
    }
    my $id = $job->{id} // die "palisade $action: $job->{message}\n";
    my $has_ended = eval {
        while ($job->{state} =~ m/\A(?:queued|running)\z/) {
            $job = _request('GET', "/v1/jobs/$id/wait");
            die "palisade $action: $job->{message}\n" if $job->{code};
        }
        1;
    };
    if (!$has_ended) {
        # The task was stopped or has timed out. Its job must not run later, unnoticed.
        my $error = $@;
        eval { _request('POST', "/v1/jobs/$id/cancel"); 1 } or warn $@;
        die $error;
    }
    my @output = @{ $job->{output} };
    if ($job->{state} eq 'done') {
        print STDERR "$_\n" for @output;    # for the log of the task
        return;
    }
    my @reasons = map { m/\Apalisade (?:volume|snapshots): (.*)/ } @output;
    die "palisade $action: @{ @reasons ? \@reasons : \@output } (job $id $job->{state})\n";
}

sub _boolean { return $_[0] ? JSON::PP::true : JSON::PP::false }

# --- The command

# Runs a command such as `volume list`, and gives what it prints.
sub _palisade {
    my ($command, $words, %settings) = @_;

    # No word reaches a shell.
    my @words = map { _untainted($_) } @$words;

    my ($printed, @reasons) = ('');
    my $succeeded = eval {
        PVE::Tools::run_command(
            ['palisade', split(m/ /, $command), @words],
            outfunc => sub { $printed .= "$_[0]\n" },
            errfunc => sub {
                my ($line) = @_;
                if ($line =~ m/\A(?:palisade volume|palisade snapshots|error): (.*)/) { push @reasons, $1 }
                else { print STDERR "$line\n" }    # what begins, for the log of the task
            },
            %settings,
        );
        1;
    };
    return $printed if $succeeded;
    die @reasons ? "palisade $command: @reasons\n" : $@;
}

# The rows of `list`, `pools` and `snapshots list`.
sub _rows {
    my ($command, @words) = @_;
    my $text = _palisade($command, [@words, '--json'], timeout => READ_TIMEOUT) =~ s/\s+\z//r;
    my $rows = eval { JSON::PP::decode_json(_untainted($text)) };
    die "palisade $command: expected a JSON array, got: $text\n" if ref $rows ne 'ARRAY';
    for my $row (@$rows) {
        my %numbers = %$row{qw(size free created)};
        my ($invalid) = grep { ($numbers{$_} // 0) !~ m/\A[0-9]+\z/ } sort keys %numbers;
        die "palisade $command: invalid $invalid '$numbers{$invalid}'\n" if $invalid;
    }
    return $rows;
}

# A volume as this node sees it, when it is as wanted or the time is over; none if this node does not have it.
sub _volume {
    my ($name, $seconds_max, $is_wanted) = @_;
    my $end = Time::HiRes::time() + $seconds_max;
    while (1) {
        my ($row) = grep { $_->{name} eq $name } @{ _rows('volume list') };
        return $row if !$row || $is_wanted->($row) || Time::HiRes::time() >= $end;
        Time::HiRes::sleep(POLL_SECONDS);
    }
}

sub _is_up { return $_[0]->{state} ne 'Down' }

sub _is_unused { return !defined $_[0]->{primary} }

# A volume that can be used on this node.
sub _usable {
    my ($name, $seconds_max) = @_;
    my $row = _volume($name, $seconds_max, \&_is_up);
    die "volume '$name' not found on this node; see 'palisade volume list'\n" if !$row;
    die "volume '$name' is down on this node; start it with 'palisade drbdadm up $name'\n" if !_is_up($row);
    return $row;
}

# --- Names

# Proxmox VE's 'fast:vm-100-disk-0' is the volume 'fast.vm-100-disk-0'. So several storages can have the same nodes, and
# a volume that was made by hand is never taken for a disk of a guest.
sub _name {
    my ($class, $storeid, $volname) = @_;
    return _storage_id($storeid) . '.' . $class->_volname($volname);
}

sub _volid {
    my ($class, $storeid, $volname) = @_;
    return _storage_id($storeid) . ':' . $class->_volname($volname);
}

# This and the next one check and untaint their argument.
sub _storage_id {
    my ($storeid) = @_;
    my ($checked) = $storeid =~ m/\A([A-Za-z0-9][A-Za-z0-9_.-]*)\z/ or die "invalid storage ID '$storeid'\n";
    return $checked;
}

sub _volname {
    my ($class, $volname) = @_;
    return ($class->parse_volname($volname))[1];
}

# This link belongs to the volume. Its /dev/drbdN may be that of another one later.
sub _device {
    my ($name) = @_;
    return "/dev/drbd/by-res/$name/0";
}

sub _check_owner {
    my ($class, $volname, $vmid) = @_;
    die "disk name '$volname' does not match guest $vmid\n" if ($class->parse_volname($volname))[2] != $vmid;
    return;
}

sub parse_volname {
    my ($class, $volname) = @_;
    if ($volname =~ m/\A((vm|base)-([0-9]+)-[A-Za-z0-9_.+-]+)\z/) {
        return ('images', "$1", "$3", undef, undef, $2 eq 'base' ? 1 : undef, 'raw');
    }
    die "invalid disk name '$volname': expected 'vm-<vmid>-<name>' or 'base-<vmid>-<name>'\n";
}

sub path {
    my ($class, $scfg, $volname, $storeid, $snapname) = @_;
    my ($vtype, undef, $vmid) = $class->parse_volname($volname);
    my $name = $class->_name($storeid, $volname);
    my $path = length $snapname ? _snapshot_path($name, _label($snapname)) : _device($name);
    return wantarray ? ($path, $vmid, $vtype) : $path;
}

sub qemu_blockdev_options {
    my ($class, $scfg, $storeid, $volname, $machine_version, $options) = @_;
    my $path = $class->path($scfg, $volname, $storeid, $options->{'snapshot-name'});
    return { driver => 'host_device', filename => $path };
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

    # pvestatd calls this every few seconds.
    eval { _delete_abandoned_copies(_storage_id($storeid), $cache); 1 } or warn $@;

    # A tiebreaker needs no pool.
    return (0, 0, 0, 1) if !_is_among(_nodes($scfg, 'palisade-replicas'));
    my $wanted = $scfg->{pool};
    my @all    = @{ _rows('volume pools') };
    my @pools  = defined $wanted ? grep { $_->{name} eq $wanted } @all : @all;

    # The list omits nested datasets such as rpool/data, and volume groups that have a thin pool.
    @pools = grep { $_->{name} eq $wanted } eval { @{ _rows('volume pools', $wanted) } } if !@pools && defined $wanted;
    if (@pools != 1) {
        my $found = join(', ', map { $_->{name} } @all) || 'none';
        die "storage '$storeid' needs 'pool' set to a pool on this node; 'palisade volume pools' shows: $found\n";
    }
    my ($total, $free) = @{ $pools[0] }{qw(size free)};
    return ($total, $free, $total - $free, 1);
}

sub list_images {
    my ($class, $storeid, $scfg, $vmid, $vollist, $cache) = @_;
    my $rows = $cache->{palisade} //= _rows('volume list');
    $storeid = _storage_id($storeid);
    my @images;
    for my $row (@$rows) {
        my ($volname, $owner) = $row->{name} =~ m/\A\Q$storeid\E\.((?:vm|base)-([0-9]+)-.+)\z/ or next;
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
    $class->_check_owner($volname, $vmid);

    my $content = $scfg->{content} // { images => 1 };
    _job(
        'create-volume', $class->_name($storeid, $volname),
        size       => "${kibibytes}K",
        on         => [_nodes($scfg, 'palisade-replicas')],
        tiebreaker => (_nodes($scfg, 'palisade-tiebreaker'))[0] // undef,
        pool       => $scfg->{pool},
        network    => $scfg->{'palisade-network'},
        sparse     => _boolean($scfg->{sparse}),

        # It also makes the job fail if the volume exists.
        'allow-degraded' => _boolean(1),

        # Containers do not move while they run, and two nodes that mount one file system at once destroy it.
        'live-migration' => _boolean($content->{images}),
    );
    return $class->_volname($volname);
}

sub free_image {
    my ($class, $storeid, $scfg, $volname, $is_base, $format) = @_;
    my $name = $class->_name($storeid, $volname);
    my $row  = _volume($name, DEMOTE_TIMEOUT, \&_is_unused);

    # In some pools they would outlive the disk, and the next disk of that name would inherit them.
    if ($row) {
        die "volume '$name' is in use on $row->{primary}\n" if !_is_unused($row);

        # A volume that was never finished may have no disk whose snapshots could be listed.
        my %labels = map { $_->{label} => 1 } eval { _snapshots($name) };
        warn $@ if $@;
        _delete_snapshot($storeid, $name, _label(s/\Apve-//r)) for sort keys %labels;
    }

    # The nodes are for what an interrupted command has left, and this node does not know. A disk may have moved to others.
    _delete($name, $row ? () : (on => [_nodes($scfg, 'palisade-replicas', 'palisade-tiebreaker')]));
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
    die "a snapshot cannot be resized\n" if length $snapname;
    my $size = POSIX::ceil($bytes / 1024) . 'K';
    _job('grow-volume', $class->_name($storeid, $volname), size => $size, sparse => _boolean($scfg->{sparse}));
    return 1;
}

sub activate_volume {
    my ($class, $storeid, $scfg, $volname, $snapname, $cache, $hints) = @_;

    # Who opens the device to write makes the node Primary.
    my $name = $class->_name($storeid, $volname);
    my $row  = _usable($name, UP_TIMEOUT);
    die "a rollback of '$volname' is unfinished; repeat it\n" if $row->{'half-written'} && !length $snapname;
    _open_snapshot($storeid, $name, _label($snapname)) if length $snapname;
    return 1;
}

sub deactivate_volume {
    my ($class, $storeid, $scfg, $volname, $snapname, $cache) = @_;
    _close_snapshot($storeid, $class->_name($storeid, $volname), _label($snapname)) if length $snapname;
    return 1;
}

sub volume_has_feature {
    my ($class, $scfg, $feature, $storeid, $volname, $snapname, $is_running, $options) = @_;

    # No 'clone': a linked clone would be a copy, and Proxmox VE aborts one that takes more than a minute.
    my %features = (
        snapshot => { current => 1 },
        template => { current => 1 },
        rename   => { current => 1 },
        copy     => { current => 1, base => 1, snapshot => 1 },
    );

    # Proxmox VE then skips zeroes when it fills a new disk. `create --sparse` has checked the pool of every replica.
    $features{sparseinit} = { current => 1, base => 1 } if $scfg->{sparse};
    my $is_base = ($class->parse_volname($volname))[5];
    return $features{$feature}{ length $snapname ? 'snapshot' : $is_base ? 'base' : 'current' };
}

# --- Templates, and disks that move to another guest

sub _rename {
    my ($class, $storeid, $volname, $new) = @_;
    my $name = $class->_name($storeid, $volname);
    _volume($name, DEMOTE_TIMEOUT, \&_is_unused);
    _job('rename-volume', $name, new => $class->_name($storeid, $new));
    return $class->_volname($new);
}

sub create_base {
    my ($class, $storeid, $scfg, $volname) = @_;
    die "'$volname' already belongs to a template\n" if ($class->parse_volname($volname))[5];
    return $class->_rename($storeid, $volname, $volname =~ s/\Avm-/base-/r);
}

sub clone_image {
    die "linked clones are not supported; create a full clone instead\n";
}

sub rename_volume {
    my ($class, $scfg, $storeid, $volname, $vmid, $new) = @_;
    $new ||= $class->find_free_diskname($storeid, $scfg, $vmid, 'raw');
    $class->_check_owner($new, $vmid) if defined $vmid;
    return $class->_volid($storeid, $class->_rename($storeid, $volname, $new));
}

# --- Snapshots

# The prefix keeps the snapshots of a guest apart from those of the administrator and of a schedule.
sub _label {
    my ($snapname) = @_;
    $snapname =~ m/\A([A-Za-z0-9_.+-]{1,60})\z/ or die "invalid snapshot name '$snapname'\n";
    return "pve-$1";
}

# The rows of `snapshots list` that belong to Proxmox VE, oldest first.
sub _snapshots {
    my ($name) = @_;
    return grep { $_->{label} =~ m/\Apve-/ } @{ _rows('snapshots list', $name) };
}

# The nodes that are up and can read a snapshot.
sub _holders {
    my ($name, $label) = @_;
    my @rows = grep { $_->{label} eq $label } _snapshots($name);
    die "snapshot '$label' of '$name' not found on any reachable node\n" if !@rows;
    my @nodes = map { $_->{node} } grep { $_->{valid} } map { @{ $_->{replicas} } } @rows;
    die "snapshot '$label' of '$name' has overflowed, and its data is lost\n" if !@nodes;
    return @nodes;
}

sub volume_qemu_snapshot_method { return 'storage' }

# A container's file system is mounted in its own namespace, where Palisade cannot freeze it.
sub volume_snapshot_needs_fsfreeze { return 1 }

sub volume_snapshot {
    my ($class, $scfg, $storeid, $volname, $snapname) = @_;
    _palisade('snapshots create', [$class->_name($storeid, $volname), _label($snapname)]);
    return;
}

sub volume_snapshot_info {
    my ($class, $scfg, $storeid, $volname) = @_;
    my ($order, %info) = (0);
    for my $row (_snapshots($class->_name($storeid, $volname))) {
        my $time = $row->{created} // 0;
        $info{ $row->{label} =~ s/\Apve-//r } = { id => "$row->{label}\@$time", timestamp => $time, order => $order++ };
    }
    return \%info;
}

# Later snapshots stay, so none blocks a rollback.
sub volume_rollback_is_possible {
    my ($class, $scfg, $storeid, $volname, $snapname, $blockers) = @_;
    _holders($class->_name($storeid, $volname), _label($snapname));
    return 1;
}

sub volume_snapshot_rollback {
    my ($class, $scfg, $storeid, $volname, $snapname) = @_;
    my $name = $class->_name($storeid, $volname);
    _volume($name, DEMOTE_TIMEOUT, \&_is_unused);
    _job('restore-snapshot', $name, label => _label($snapname));
    return;
}

sub volume_snapshot_delete {
    my ($class, $scfg, $storeid, $volname, $snapname, $is_running) = @_;
    _delete_snapshot($storeid, $class->_name($storeid, $volname), _label($snapname));
    return;
}

# Proxmox VE needs this only for snapshots that QEMU takes.
sub rename_snapshot {
    die "snapshots cannot be renamed\n";
}

# A backup deletes its snapshot without deactivating it first.
sub _delete_snapshot {
    my ($storeid, $name, $label) = @_;
    my $prefix = _copy_prefix($storeid, $name, $label);
    _delete_copy($_) for grep { index($_, $prefix) == 0 } map { $_->{name} } @{ _rows('volume list') };
    _job('delete-snapshot', $name, label => $label);
    return;
}

sub _snapshot_path {
    my ($name, $label) = @_;
    return "$SNAPSHOT_LINKS/$name/$label";
}

# A node that does not have a snapshot reads it from a temporary volume. Its name must fit in 64 characters.
sub _copy_prefix {
    my ($storeid, $name, $label) = @_;
    return "$storeid.tmp-" . substr(Digest::SHA::sha256_hex("$name/$label"), 0, 16) . '-';
}

sub _copy_suffix { return substr Digest::SHA::sha256_hex((POSIX::uname())[1]), 0, 6 }

# _name has checked the storage ID.
sub _own_copy { return _untainted(_copy_prefix(@_) . _copy_suffix()) }

# Opens and locks the list of a copy's users. Returns nothing if it cannot be locked.
sub _lock_users {
    my ($copy, $mode) = @_;
    File::Path::make_path($COPY_USERS);
    open my $users, '+>>', "$COPY_USERS/$copy" or die "cannot open $COPY_USERS/$copy: $!\n";
    flock $users, $mode or return;
    seek $users, 0, SEEK_SET;
    return $users;
}

# A full clone never deactivates its snapshot, and neither does a task that is killed.
sub _delete_abandoned_copies {
    my ($storeid, $cache) = @_;
    my ($rows, $suffix) = ($cache->{palisade} //= _rows('volume list'), _copy_suffix());
    for my $copy (grep { m/\A\Q$storeid\E\.tmp-[0-9a-f]{16}-$suffix\z/ } map { $_->{name} } @$rows) {
        my $users = _lock_users($copy, LOCK_EX | LOCK_NB) or next;
        _delete_copy($copy) if !grep { m/\A([0-9]+)$/ && -e "/proc/$1" } <$users>;
    }
    return;
}

sub _open_snapshot {
    my ($storeid, $name, $label) = @_;
    return _palisade('snapshots attach', [$name, $label]) if _is_among(_holders($name, $label));

    # The link is created last, so a copy without it may be incomplete.
    my ($copy, $link) = (_own_copy($storeid, $name, $label), _snapshot_path($name, $label));
    my $users = _lock_users($copy, LOCK_EX) or die "cannot lock $COPY_USERS/$copy: $!\n";
    _write($users, "$COPY_USERS/$copy", "$$\n");
    my $exists = _volume($copy, 0, sub { 1 });
    return if $exists && (readlink($link) // '') eq _device($copy);
    _delete_copy($copy) if $exists;
    unlink $link;
    _palisade('snapshots restore', [$name, $label, "--as=$copy"]);
    File::Path::make_path("$SNAPSHOT_LINKS/$name");
    symlink _device($copy), $link or die "cannot create $link: $!\n";
    return;
}

sub _close_snapshot {
    my ($storeid, $name, $label) = @_;
    my $copy = _own_copy($storeid, $name, $label);
    return _delete_copy($copy) if _volume($copy, 0, sub { 1 });
    my $target = readlink(_snapshot_path($name, $label)) // return;
    return _palisade('snapshots detach', [$name, $label]) if $target =~ m{\A/dev/loop};

    # Another node has deleted the copy.
    return unlink _snapshot_path($name, $label);
}

sub _delete_copy {
    my ($copy) = @_;
    _delete($copy);
    for my $found (grep { (readlink($_) // '') eq _device($copy) } glob "$SNAPSHOT_LINKS/*/*") {
        my $link = _untainted($found);
        unlink $link;
        rmdir $link =~ s{/[^/]+\z}{}r;
    }
    return;
}

# --- Export and import. The stream 'raw+size' is the size as 64 bits, little-endian, and then the data.

sub volume_export_formats {
    my ($class, $scfg, $storeid, $volname, $snapname, $base_snapshot, $with_snapshots) = @_;
    return $with_snapshots || defined $base_snapshot ? () : (STREAM_FORMAT);
}

sub volume_import_formats {
    my ($class, @arguments) = @_;
    return $class->volume_export_formats(@arguments);
}

sub _check_stream {
    my ($format, $base_snapshot, $with_snapshots) = @_;
    die "stream format '$format' is not supported; use '" . STREAM_FORMAT . "'\n" if $format ne STREAM_FORMAT;
    die "a stream cannot contain snapshots, or be incremental\n" if $with_snapshots || defined $base_snapshot;
    return;
}

sub volume_export {
    my ($class, $scfg, $storeid, $stream, $volname, $format, $snapname, $base_snapshot, $with_snapshots) = @_;
    _check_stream($format, $base_snapshot, $with_snapshots);
    my $path     = $class->path($scfg, $volname, $storeid, $snapname);
    my $was_open = -e $path;
    $class->activate_volume($storeid, $scfg, $volname, $snapname);
    my $succeeded = eval {
        sysopen my $disk, $path, O_RDONLY or die "cannot open $path: $!\n";
        my $size = sysseek $disk, 0, SEEK_END or die "cannot seek in $path: $!\n";
        sysseek $disk, 0, SEEK_SET or die "cannot seek in $path: $!\n";
        _write($stream, 'the stream', pack 'Q<', $size);
        _copy($disk, $path, $stream, 'the stream', $size);
        1;
    };
    my $error = $@;
    eval { $class->deactivate_volume($storeid, $scfg, $volname, $snapname); 1 } or warn $@ if !$was_open;
    die $error if !$succeeded;
    return;
}

sub volume_import {
    my ($class, $scfg, $storeid, $stream, $volname, $format, $snapname, $base_snapshot, $with_snapshots, $may_rename) = @_;
    _check_stream($format, $base_snapshot, $with_snapshots);
    my ($vmid, $is_base) = ($class->parse_volname($volname))[2, 5];
    if (_volume($class->_name($storeid, $volname), 0, sub { 1 })) {
        die "volume '$storeid:$volname' already exists\n" if !$may_rename;
        $volname = $class->find_free_diskname($storeid, $scfg, $vmid, 'raw');
        $volname =~ s/\Avm-/base-/ if $is_base;
    }
    my $size = unpack 'Q<', _read($stream, 'the stream', 8);
    die "invalid size in the stream: $size bytes\n" if !$size || $size >= 2**53;
    my $padding = -$size % BLOCK_BYTES;
    $class->alloc_image($storeid, $scfg, $vmid, 'raw', $volname, ($size + $padding) / 1024);

    my $succeeded = eval {
        $class->activate_volume($storeid, $scfg, $volname);
        my $path = $class->path($scfg, $volname, $storeid);
        sysopen my $disk, $path, O_WRONLY or die "cannot open $path: $!\n";

        # Zeroes are written too: a new logical volume contains whatever was there before.
        _copy($stream, 'the stream', $disk, $path, $size);
        _write($disk, $path, "\0" x $padding);
        $disk->sync && close $disk or die "cannot write $path: $!\n";
        1;
    };
    return $class->_volid($storeid, $volname) if $succeeded;
    my $error = $@;
    eval { $class->free_image($storeid, $scfg, $volname, $is_base, 'raw'); 1 } or warn $@;
    die $error;
}

sub _copy {
    my ($from, $from_name, $to, $to_name, $bytes) = @_;
    for (my $left = $bytes; $left > 0; $left -= CHUNK_BYTES) {
        _write($to, $to_name, _read($from, $from_name, $left < CHUNK_BYTES ? $left : CHUNK_BYTES));
    }
    return;
}

sub _read {
    my ($from, $name, $bytes) = @_;
    my $data = '';
    while (length $data < $bytes) {
        my $count = sysread $from, $data, $bytes - length $data, length $data;
        next if !defined $count && $!{EINTR};
        die "cannot read $name: " . (defined $count ? 'unexpected end of data' : $!) . "\n" if !$count;
    }
    return $data;
}

sub _write {
    my ($to, $name, $data) = @_;
    my $done = 0;
    while ($done < length $data) {
        my $count = syswrite $to, $data, length($data) - $done, $done;
        next if !defined $count && $!{EINTR};
        die "cannot write $name: $!\n" if !$count;
        $done += $count;
    }
    return;
}

1;
