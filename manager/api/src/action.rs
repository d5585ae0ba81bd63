//! The changes that a client can ask for, and the job that carries out each.
//!
//! A field has the name and the meaning of the command's argument, so each value has one parser and one description.

use std::collections::BTreeMap;

use palisade_conf::options;
use palisade_record::job::{Job, Resume, Scope, Status};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::text::{Count, Name, Setting, Tag, Text};
use crate::{Code, Error};

/// Each entry is `Variant: "command" (operands) { options }`.
macro_rules! actions {
    ($($(#[doc = $about:literal])+ $variant:ident: $command:literal ($($operand:ident: $type:tt $(<$inner:tt $(, $second:tt)?>)?),*) { $($option:ident: $kind:tt $(<$item:tt>)?),* })+) => {
        /// A change. Its fields are the arguments of the command that its description names.
        #[derive(Clone, Serialize, Deserialize, ToSchema)]
        #[serde(tag = "action", rename_all = "kebab-case", deny_unknown_fields)]
        #[allow(missing_docs)]
        pub enum Action {
            $($(#[doc = $about])+ #[serde(rename_all = "kebab-case")]
            $variant { $($operand: $type $(<$inner $(, $second)?>)?,)* $(#[serde(default)] $option: $kind $(<$item>)?,)* },)+
        }

        impl Action {
            /// Each command with its number of operands and its options, for a test against the parser.
            pub const SYNTAX: &[(&str, usize, &[&str])] = &[$(($command, [$(stringify!($operand)),*].len(), &[$(stringify!($option)),*])),+];

            /// Returns the command, its options and its operands.
            fn words(&self) -> (&'static str, Vec<Vec<String>>, Vec<Vec<String>>) {
                match self {
                    $(Self::$variant { $($operand,)* $($option,)* } => {
                        ($command, vec![$($option.as_option(&stringify!($option).replace('_', "-"))),*], vec![$($operand.values()),*])
                    })+
                }
            }
        }
    };
}

actions! {
    /// `palisade volume create`. It needs `size`, and `on` or `replicas`.
    CreateVolume: "volume create" (name: Name) {
        size: Option<Text>, on: Vec<Name>, tiebreaker: Option<Name>, replicas: Option<Count>, rebuild_after: Option<Text>,
        pool: Option<Text>, network: Option<Text>, sparse: bool, zeroed: bool, live_migration: bool, allow_degraded: bool, mkfs: Option<Name>,
        fast_failover: bool, prefer: Option<Name>, tags: Vec<Tag>, for_containers: bool
    }
    /// `palisade volume clone`
    CloneVolume: "volume clone" (name: Name, new: Name) {
        snapshot: Option<Name>, on: Vec<Name>, tiebreaker: Option<Name>, pool: Option<Text>, network: Option<Text>, sparse: bool,
        zeroed: bool, live_migration: bool, fast_failover: bool, tags: Vec<Tag>
    }
    /// `palisade volume grow`
    GrowVolume: "volume grow" (name: Name, size: Text) { sparse: bool }
    /// `palisade volume set`. An empty value removes an option. Handlers are refused, and `shared-secret` cannot be read back.
    SetOptions: "volume set" (name: Name, options: Settings) { force: bool }
    /// `palisade volume policy`
    SetPolicy: "volume policy" (name: Name) { replicas: Option<Count>, rebuild_after: Option<Text>, pool: Option<Text>, off: bool }
    /// `palisade volume rename`
    RenameVolume: "volume rename" (name: Name, new: Name) {}
    /// `palisade volume delete`. It needs the `id` of a volume that has one.
    DeleteVolume: "volume delete --yes" (name: Name) { on: Vec<Name>, id: Option<Name>, removed_on: Option<Name>, force: bool }
    /// `palisade volume attach`
    AttachVolume: "volume attach" (name: Name, node: Name) { network: Option<Text> }
    /// `palisade volume detach`
    DetachVolume: "volume detach" (name: Name, node: Name) {}
    /// `palisade volume add-replica`
    AddReplica: "volume add-replica" (name: Name, node: Name) { tiebreaker: bool, pool: Option<Text>, network: Option<Text>, with_snapshots: bool }
    /// `palisade volume add-replica --async`
    AddAsyncReplica: "volume add-replica --async" (name: Name, node: Name) { pool: Option<Text>, network: Option<Text> }
    /// `palisade volume remove-replica`
    RemoveReplica: "volume remove-replica" (name: Name, node: Name) { force: bool }
    /// `palisade volume move`
    MoveReplica: "volume move" (name: Name, from: Name, to: Name) { pool: Option<Text>, network: Option<Text>, with_snapshots: bool, force: bool }
    /// `palisade volume rebuild`
    RebuildVolume: "volume rebuild" (name: Name) { only: Vec<Name> }
    /// `palisade snapshots create`
    CreateSnapshot: "snapshots create" (name: Name, label: Option<Name>) {}
    /// `palisade snapshots restore`, in place
    RestoreSnapshot: "snapshots restore --yes" (name: Name, label: Name) { from: Option<Name> }
    /// `palisade snapshots delete`
    DeleteSnapshot: "snapshots delete --yes" (name: Name, label: Name) { unseen: bool }
    /// `palisade snapshots schedule`
    ScheduleSnapshots: "snapshots schedule" (name: Name) {
        every: Option<Text>, keep: Option<Count>, keep_daily: Option<Count>, keep_weekly: Option<Count>, keep_monthly: Option<Count>, off: bool
    }
    /// `palisade backup set`. It can name a repository only as a `target`.
    SetUpBackups: "backup set" (name: Name) {
        target: Option<Name>, every: Option<Text>, keep: Option<Count>, keep_daily: Option<Count>, keep_weekly: Option<Count>,
        keep_monthly: Option<Count>
    }
    /// `palisade backup create`
    CreateBackup: "backup create" (name: Name) { full: bool }
    /// `palisade backup restore`, in place
    RestoreBackup: "backup restore --yes" (name: Name, id: Name) {}
    /// `palisade service create`. The kinds that run any program or mount anywhere need the command line.
    CreateService: "service create" (name: Name) {
        postgresql: bool, mariadb: bool, nfs: bool, nbd: bool, iscsi: Option<Name>, ip: Option<Text>, fstype: Option<Name>,
        size: Option<Text>, on: Vec<Name>, tiebreaker: Option<Name>, pool: Option<Text>, network: Option<Text>,
        agents: Option<Name>, allow: Option<Text>
    }
    /// `palisade service set`. The settings that name a file or an image need the command line.
    SetService: "service set" (name: Name) { allow: Option<Text>, no_allow: bool }
    /// `palisade service convert`
    ConvertService: "service convert" (name: Name) {}
    /// `palisade service restart`
    RestartService: "service restart" (name: Name) {}
    /// `palisade service start`
    StartService: "service start" (name: Name) {}
    /// `palisade service stop`
    StopService: "service stop" (name: Name) {}
    /// `palisade service move`
    MoveService: "service move" (name: Name, node: Option<Name>) {}
    /// `palisade service delete`
    DeleteService: "service delete" (name: Name) { delete_volume: Option<Name> }
    /// `palisade node maintenance`. The state is `on` or `off`.
    SetMaintenance: "node maintenance" (node: Name, state: Name) {}
    /// `palisade node set`
    SetNode: "node set" (node: Name) { domain: Option<Name>, no_domain: bool, placement: Option<Name> }
    /// `palisade node add`
    AddNode: "node add" (node: Name) { volumes: Vec<Name>, all_volumes: bool, pool: Option<Text>, network: Option<Text> }
    /// `palisade node replace`
    ReplaceNode: "node replace" (old: Name, new: Option<Name>) { pool: Option<Text>, network: Option<Text>, force: bool }
    /// `palisade node remove`
    RemoveNode: "node remove" (node: Name) { pool: Option<Text>, force: bool }
}

/// Options of `drbd.conf`.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct Settings(pub BTreeMap<String, Setting>);

impl Action {
    /// Returns its job. `status` has the ID, the time, the user and the node.
    pub fn job(&self, status: Status) -> Result<Job, Error> {
        let input = if let Self::SetOptions { options, .. } = self { options.check()? } else { None };
        let (command, options, operands) = self.words();
        let (options, operands) = (options.concat(), operands.concat());
        // Without a setting, these commands only print the current ones.
        if options.is_empty()
            && matches!(
                self,
                Self::SetPolicy { .. }
                    | Self::ScheduleSnapshots { .. }
                    | Self::SetUpBackups { .. }
                    | Self::SetService { .. }
            )
        {
            return Err(Code::Unprocessable.with("this action needs at least one setting"));
        }
        let is_about_node = command.starts_with("node ");
        let volumes = match self {
            Self::CloneVolume { .. } | Self::RenameVolume { .. } => 2,
            _ => usize::from(!is_about_node),
        };
        let (scope, resume) = match self {
            Self::AddNode { .. } | Self::ReplaceNode { .. } | Self::RemoveNode { .. } => {
                (Scope::Node, Resume::Here("/".to_owned()))
            }
            Self::CreateSnapshot { .. }
            | Self::DeleteSnapshot { .. }
            | Self::RenameVolume { .. }
            | Self::DeleteVolume { .. }
            | Self::DeleteService { delete_volume: Some(_), .. }
            | Self::SetNode { .. } => (Scope::Volumes, Resume::Never),
            Self::StartService { .. }
            | Self::RestartService { .. }
            | Self::StopService { .. }
            | Self::MoveService { .. }
            | Self::SetMaintenance { .. } => (Scope::Service, Resume::Never),
            Self::SetOptions { .. } => (Scope::Options, Resume::Anywhere),
            _ => (Scope::Volumes, Resume::Anywhere),
        };
        let command: Vec<String> = command.split(' ').map(str::to_owned).collect();
        Ok(Job {
            status: Status {
                command: [&command[..], &operands, &options].concat().join(" "),
                volumes: operands.iter().take(volumes).cloned().collect(),
                ..status
            },
            args: [command, options, vec!["--".to_owned()], operands].concat(),
            scope,
            input,
            resume,
            ..Job::default()
        })
    }
}

impl Settings {
    /// Returns the secret, if there is one. The value of a misspelt key would otherwise be shown.
    fn check(&self) -> Result<Option<String>, Error> {
        for key in self.0.keys() {
            if specs(key).next().is_none() {
                return Err(Code::NotFound
                    .with(format!("unknown option '{}'; see 'man palisade-drbd.conf'", key.escape_debug())));
            } else if specs(key).any(|spec| spec.class.section() == "handlers") {
                return Err(
                    Code::Forbidden.with(format!("'{key}' runs a program; set it on the command line"))
                );
            }
        }
        Ok(self.0.iter().find_map(|(key, value)| is_secret(key).then_some(value)).map(Setting::to_string))
    }
}

/// The options that `NAME` or `SECTION.NAME` can stand for.
fn specs(key: &str) -> impl Iterator<Item = &'static options::OptionSpec> {
    options::table().iter().filter(move |spec| {
        key == spec.name || key.split_once('.') == Some((spec.class.section(), spec.name))
    })
}

fn is_secret(key: &str) -> bool {
    specs(key).any(options::OptionSpec::is_secret)
}

/// A field as words of a command line.
trait Argument {
    fn values(&self) -> Vec<String>;

    /// With `=`, no value can be taken for another option.
    fn as_option(&self, name: &str) -> Vec<String> {
        let values = self.values();
        Vec::from_iter((!values.is_empty()).then(|| format!("--{name}={}", values.join(","))))
    }
}

impl Argument for Name {
    fn values(&self) -> Vec<String> {
        vec![self.to_string()]
    }
}

impl Argument for Text {
    fn values(&self) -> Vec<String> {
        vec![self.to_string()]
    }
}

impl<T: ToString> Argument for Option<T> {
    fn values(&self) -> Vec<String> {
        self.iter().map(T::to_string).collect()
    }
}

impl<T: ToString> Argument for Vec<T> {
    fn values(&self) -> Vec<String> {
        self.iter().map(T::to_string).collect()
    }
}

impl Argument for bool {
    fn values(&self) -> Vec<String> {
        Vec::new()
    }

    fn as_option(&self, name: &str) -> Vec<String> {
        Vec::from_iter(self.then(|| format!("--{name}")))
    }
}

impl Argument for Settings {
    fn values(&self) -> Vec<String> {
        let word = |(key, value): (&String, &Setting)| match value.to_string() {
            value if is_secret(key) && !value.is_empty() => format!("{key}=-"),
            value => format!("{key}={value}"),
        };
        self.0.iter().map(word).collect()
    }
}
