//! `palisade volume plugin`: the volume protocol of Docker, which Podman speaks as well. JSON over HTTP on a unix socket.
//!
//! A volume can be used on each of its nodes, on one at a time: mounting makes the node Primary. Which containers use it
//! is noted in files, so that the program may end and start again. Volumes are created and deleted through the manager's API;
//! mounting needs no manager.
//!
//! An engine knows the containers of its own node only, and prunes what those do not use. So `Remove` deletes data only if
//! an engine created the volume with `on-remove=delete`, and this node is the last one that [holds](holders) it.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use palisade_api::{call, holders, job};
use palisade_http::{Limits, Listener, Request, Response, StatusCode};
use palisade_node::intent::interrupted_layout;
use palisade_node::message::for_wire;
use palisade_node::tool::{self, POLL_INTERVAL};
use palisade_node::{filesystem, manager, tasks};
use palisade_record::job::State;
use palisade_ui::errln;
use palisade_volume::config::layout::{check_name, is_for_containers};
use palisade_volume::config::size::parse;
use palisade_volume::config::{is_local, load_layout};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::volume::delete::DISPOSABLE;
use crate::volume::{DEMOTE_TIMEOUT, create, list};

const LIMITS: Limits = Limits {
    connections: 256,
    // Creating a volume takes seconds.
    handlers: 4,
    head_bytes: 16 << 10,
    body_bytes: 1 << 20,
    timeout: Duration::from_secs(30),
};

/// Run the volume plugin for Docker and Podman
///
/// Container engines can then create replicated volumes and mount them on any of their nodes. The options set the
/// defaults for new volumes.
#[derive(Debug, Clone, clap::Args)]
pub struct Args {
    /// Socket to listen on, unless systemd passes one (socket activation)
    #[arg(long, default_value = "/run/docker/plugins/palisade.sock")]
    socket: PathBuf,
    /// Default volume size, such as 10G
    #[arg(long)]
    size: Option<String>,
    /// Default nodes that store the data
    #[arg(long, value_name = "NODE,NODE")]
    on: Option<String>,
    /// Default diskless tiebreaker node
    #[arg(long, value_name = "NODE")]
    tiebreaker: Option<String>,
    /// Default pool for the backing disks, as for 'create'
    #[arg(long)]
    pool: Option<String>,
}

/// The body of a request from a container engine.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct PluginRequest {
    name: String,
    /// Who mounts it.
    #[serde(rename = "ID")]
    id: String,
    opts: Option<BTreeMap<String, String>>,
}

pub fn run(args: &Args) -> Result<()> {
    let listener = Listener::Unix(listen(&args.socket)?);
    let plugin = Plugin { args: args.clone(), changes: Mutex::new(()) };
    palisade_http::serve(listener, LIMITS, move |request| plugin.answer(request))
        .with_context(|| format!("cannot listen on {}", args.socket.display()))
}

fn listen(path: &Path) -> Result<UnixListener> {
    let about = || format!("cannot listen on {}", path.display());
    let given = listenfd::ListenFd::from_env().take_unix_listener(0).with_context(about)?;
    let listener = match given {
        Some(listener) => listener,
        None => {
            fs::create_dir_all(path.parent().unwrap_or(Path::new("/"))).with_context(about)?;
            // What a dead one left. Somebody who listens there answers.
            if std::os::unix::net::UnixStream::connect(path).is_ok() {
                bail!("another process is already listening on {}", path.display());
            }
            if fs::symlink_metadata(path).is_ok_and(|found| !found.file_type().is_socket()) {
                bail!("{} exists and is not a socket", path.display());
            }
            let _ = fs::remove_file(path);
            let listener = UnixListener::bind(path).with_context(about)?;
            // Who may write there is root on all nodes.
            fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o600))
                .with_context(about)?;
            listener
        }
    };
    Ok(listener)
}

struct Plugin {
    args: Args,
    /// One mount or unmount at a time.
    changes: Mutex<()>,
}

impl Plugin {
    fn answer(&self, request: Request) -> Response {
        let (head, body) = request.into_parts();
        let params = match body.context("cannot read the request") {
            Ok(body) if body.trim_ascii().is_empty() => Ok(PluginRequest::default()),
            body => body.and_then(|body| serde_json::from_slice(&body).context("invalid request")),
        };
        let answer = params.and_then(|params| self.execute(head.uri.path(), &params));
        // Podman looks at the status alone, and for the reason only if that is an error.
        let (status, answer) = for_wire(answer).map_or_else(
            |why| {
                errln!("palisade volume plugin: {} {why}", head.uri.path());
                (StatusCode::INTERNAL_SERVER_ERROR, json!({ "Err": why }))
            },
            |answer| (StatusCode::OK, answer),
        );
        palisade_http::response(status, "application/vnd.docker.plugins.v1.2+json", answer.to_string())
    }

    fn execute(&self, call: &str, params: &PluginRequest) -> Result<Value> {
        let name = params.name.as_str();
        match call {
            "/Plugin.Activate" => return Ok(json!({ "Implements": ["VolumeDriver"] })),
            // All nodes see the same volumes.
            "/VolumeDriver.Capabilities" => return Ok(json!({ "Capabilities": { "Scope": "global" } })),
            "/VolumeDriver.List" => {
                let names = list::names()?;
                let volumes: Vec<Value> = names.iter().map(|name| describe(name)).collect();
                return Ok(json!({ "Volumes": volumes, "Err": "" }));
            }
            _ => check_name(name)?,
        }
        match call {
            "/VolumeDriver.Create" => self.create(params).and_then(|()| hold(name))?,
            "/VolumeDriver.Remove" => remove(name)?,
            "/VolumeDriver.Get" => {
                load_layout(name)?;
                // Podman sends no `Create` for a volume that it finds this way.
                hold(name)?;
                return Ok(json!({ "Volume": describe(name), "Err": "" }));
            }
            "/VolumeDriver.Path" => return Ok(json!({ "Mountpoint": mount_point(name), "Err": "" })),
            "/VolumeDriver.Mount" => {
                self.mount(params)?;
                return Ok(json!({ "Mountpoint": mount_point(name), "Err": "" }));
            }
            "/VolumeDriver.Unmount" => self.unmount(params)?,
            _ => bail!("unknown endpoint {call}"),
        }
        Ok(json!({ "Err": "" }))
    }

    /// Makes a volume. One that is there is the same one: each node is told of it.
    fn create(&self, params: &PluginRequest) -> Result<()> {
        let exists = || {
            load_layout(&params.name).is_ok()
                && interrupted_layout(&params.name).is_none_or(|begun| !begun.for_containers)
        };
        if exists() {
            return Ok(());
        }
        let mut given = params.opts.clone().unwrap_or_default();
        let Args { size, on, tiebreaker, pool, .. } = &self.args;
        let mut option =
            |name: &str, default: &Option<String>| given.remove(name).or_else(|| default.clone());
        let (size, on) = (option("size", size), option("on", on));
        let (tiebreaker, pool, kind) =
            (option("tiebreaker", tiebreaker), option("pool", pool), option("mkfs", &None));
        let tags = match option("on-remove", &None).as_deref() {
            None | Some("keep") => Vec::new(),
            Some("delete") => vec![DISPOSABLE],
            Some(other) => {
                bail!("invalid value '{}' for on-remove; use keep or delete", other.escape_debug())
            }
        };
        if let Some(other) = given.keys().next() {
            bail!(
                "unknown option '{other}'; valid options are size, on, tiebreaker, pool, mkfs and on-remove"
            );
        }
        if let Some(other) = kind.as_ref().filter(|kind| !create::KINDS.contains(&kind.as_str())) {
            bail!("unsupported file system '{}'; use {}", other.escape_debug(), create::KINDS.join(" or "));
        }
        let (Some(size), Some(on)) = (size, on) else {
            let name = &params.name;
            bail!(
                "volume '{name}' does not exist; to create it, pass options such as \
                 '-o size=10G -o on=alice,bob'"
            );
        };
        parse(&size)?;
        ensure!(
            on.split(',').chain(tiebreaker.as_deref()).any(is_local),
            "this node could not use the volume; name it in 'on' or 'tiebreaker'"
        );
        run_job(json!({
            "action": "create-volume", "name": params.name, "size": size, "on": Vec::from_iter(on.split(',')),
            "tiebreaker": tiebreaker, "pool": pool, "mkfs": kind.as_deref().unwrap_or("ext4"), "for-containers": true,
            "tags": tags,
        }))
        // Another node's engine may have been faster.
        .or_else(|why| if exists() { Ok(()) } else { Err(why) })
    }

    fn mount(&self, params: &PluginRequest) -> Result<()> {
        let (name, user) = (&params.name, user(params)?);
        let _one = self.changes.lock().unwrap_or_else(PoisonError::into_inner);
        let began = Instant::now();
        loop {
            let state = tool::state(name)?.with_context(|| format!("'{name}' is not up on this node"))?;
            let mut peers = state.connections.iter();
            match peers.find(|peer| peer.peer_role == palisade_control::Role::Primary) {
                None => break,
                Some(_) if began.elapsed() < DEMOTE_TIMEOUT => std::thread::sleep(POLL_INTERVAL),
                Some(other) => bail!("'{name}' is in use on {}", other.name),
            }
        }
        withdraw_removal(name)?;
        hold(name)?;
        filesystem::mount(name, &mount_point(name).to_string_lossy())?;
        let noted = fs::create_dir_all(&user).with_context(|| format!("cannot create {}", user.display()));
        if noted.is_err() && users(name) == 0 {
            filesystem::unmount(&mount_point(name))?;
        }
        noted
    }

    fn unmount(&self, params: &PluginRequest) -> Result<()> {
        let user = user(params)?;
        let _one = self.changes.lock().unwrap_or_else(PoisonError::into_inner);
        let _ = fs::remove_dir(user);
        // Other containers of this node may use it.
        if users(&params.name) == 0 { filesystem::unmount(&mount_point(&params.name)) } else { Ok(()) }
    }
}

fn remove(name: &str) -> Result<()> {
    // An interrupted removal may have left only its note.
    let is_ours = match tasks::file(name) {
        Ok((_, text)) => is_for_containers(&text),
        Err(_) => interrupted_layout(name).is_some(),
    };
    if is_ours && holders::is_held(name) {
        holders::hold(name, true)?;
        return run_job(
            json!({ "action": "delete-volume", "name": name, "removed-on": palisade_os::hostname() }),
        );
    }
    errln!(
        "palisade volume plugin: keeping the data of '{name}'; run 'palisade volume delete {name}' to \
         delete it"
    );
    holders::release(name)?;
    // A hold that stays in the record can only keep data.
    let _ = manager::peek(&call::release(name));
    Ok(())
}

fn hold(name: &str) -> Result<()> {
    if !holders::is_held(name) {
        holders::hold(name, false)?;
        // A manager that is down or has no majority does this later.
        let _ = manager::peek(&call::record_holds());
    }
    Ok(())
}

/// An engine that has timed out believes that it still has the volume, but its job may yet run.
fn withdraw_removal(name: &str) -> Result<()> {
    if !holders::is_removing(name) {
        return Ok(());
    }
    // First, so that a job which the list lacks finds nothing to do.
    holders::hold(name, false)?;
    let is_idle = manager::peek(&call::known_jobs())
        .is_ok_and(|jobs| jobs.iter().all(|job| !job.volumes.contains(name)));
    if !is_idle {
        holders::hold(name, true)?;
        bail!("'{name}' may still be being removed; see 'palisade job list'");
    }
    Ok(())
}

fn run_job(request: Value) -> Result<()> {
    let action = serde_json::from_value(request).context("invalid option")?;
    manager::start()?;
    let ended = job::run(&action)?;
    ensure!(ended.state == State::Done, job::failure(&ended));
    // An engine shows nothing about a success, such as why the data was kept.
    ended.output.last().iter().for_each(|line| errln!("palisade volume plugin: {line}"));
    Ok(())
}

fn describe(name: &str) -> Value {
    let point = mount_point(name);
    let at =
        if filesystem::is_mount_point(&point) { point.to_string_lossy().into_owned() } else { String::new() };
    json!({ "Name": name, "Mountpoint": at, "Status": {} })
}

fn state_dir() -> PathBuf {
    palisade_control::runtime_dir().join("volume")
}

fn mount_point(name: &str) -> PathBuf {
    state_dir().join("mounts").join(name)
}

/// The note about a container that uses a volume.
fn user(params: &PluginRequest) -> Result<PathBuf> {
    let id = &params.id;
    let plain = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    if id.is_empty() || id.len() > 128 || !id.chars().all(plain) {
        bail!("missing or invalid mount ID");
    }
    Ok(state_dir().join("users").join(&params.name).join(id))
}

/// How many containers of this node use a volume.
fn users(name: &str) -> usize {
    fs::read_dir(state_dir().join("users").join(name)).into_iter().flatten().count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_dead_socket_is_replaced() {
        let home = tempfile::tempdir().unwrap();
        let (file, socket) = (home.path().join("file"), home.path().join("socket"));
        fs::write(&file, "precious").unwrap();
        assert!(listen(&file).is_err_and(|why| why.to_string().contains("is not a socket")));
        assert_eq!(fs::read_to_string(&file).unwrap(), "precious");
        drop(UnixListener::bind(&socket).unwrap());
        assert!(listen(&socket).is_ok());
    }
}
