//! What the tests of this crate share: the lab's nodes, an installed build, commands with limits.
//!
//! The tests themselves are in `tests/cluster/`; they need root, Debian 12 with the packages of
//! `make setup`, and take minutes. Each lab has a CPU to itself; see [`Turn`].
#![allow(clippy::disallowed_methods)]
#![forbid(unsafe_code)]

pub mod cib;
mod turn;

pub use turn::Turn;

use std::ffi::OsStr;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

/// A step of a test failed before the product was even asked.
#[derive(thiserror::Error)]
pub enum Error {
    /// A command could not be started.
    #[error("'{command}' could not be started: {source}; `make setup` installs what tests need")]
    Start {
        /// The command line, joined by blanks.
        command: String,
        /// Why.
        source: io::Error,
    },
    /// A command ended with another status than 0.
    #[error("'{command}' ended with {status}:\n{output}")]
    Status {
        /// The command line, joined by blanks.
        command: String,
        /// Its status, in words.
        status: String,
        /// Both output streams.
        output: String,
    },
    /// These tests make namespaces, mounts and loop devices.
    #[error("cluster tests must run as root")]
    NotRoot,
    /// The kernel refused to report or set the CPUs of a test.
    #[error("cannot choose a CPU: {0}")]
    Affinity(#[from] nix::Error),
    /// A file of the test could not be read or written.
    #[error("{path}: {source}")]
    File {
        /// The file.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
}

/// As its text: this is what a failed test prints.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The root of the source tree.
#[must_use]
pub fn top() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().map_or_else(|| PathBuf::from("."), Path::to_path_buf)
}

/// What a command wrote.
#[derive(Debug, Clone)]
pub struct Ran {
    /// Whether it ended with status 0.
    pub success: bool,
    /// Exit status; `None` when a signal ended it.
    pub code: Option<i32>,
    /// Standard output.
    pub out: String,
    /// Standard error.
    pub err: String,
}

impl Ran {
    /// The standard output of a command that had to succeed.
    fn checked(self, command: String) -> Result<String, Error> {
        if self.success {
            return Ok(self.out);
        }
        Err(Error::Status {
            command,
            status: self.code.map_or_else(|| "a signal".to_owned(), |code| format!("status {code}")),
            output: format!("{}{}", self.out, self.err),
        })
    }
}

impl From<Output> for Ran {
    fn from(output: Output) -> Self {
        Self {
            success: output.status.success(),
            code: output.status.code(),
            out: String::from_utf8_lossy(&output.stdout).into_owned(),
            err: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }
}

/// Run a command to its end, whatever its status; `text` is its standard input.
///
/// # Errors
/// [`Error::Start`] when it cannot be started or its input cannot be given.
pub fn run<S: AsRef<OsStr>>(arguments: &[S], text: &str) -> Result<Ran, Error> {
    let line = arguments.iter().map(|a| a.as_ref().to_string_lossy()).collect::<Vec<_>>().join(" ");
    let failed = |source| Error::Start { command: line.clone(), source };
    let (program, rest) =
        arguments.split_first().ok_or_else(|| failed(io::Error::other("no command given")))?;
    let mut child = Command::new(program)
        .args(rest)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(failed)?;
    if let Some(mut input) = child.stdin.take() {
        // A command that does not read its input is no error.
        let _ = io::Write::write_all(&mut input, text.as_bytes());
    }
    Ok(child.wait_with_output().map_err(failed)?.into())
}

/// Run a command that has to succeed; returns its standard output.
///
/// # Errors
/// [`Error::Start`], or [`Error::Status`] when it ends with another status than 0.
pub fn must<S: AsRef<OsStr>>(arguments: &[S]) -> Result<String, Error> {
    run(arguments, "")?
        .checked(arguments.iter().map(|a| a.as_ref().to_string_lossy()).collect::<Vec<_>>().join(" "))
}

/// What `make install` puts below a directory: `PALISADE_STAGE`, or built once per process.
///
/// # Errors
/// [`Error::Status`] with the compiler's messages when the build fails.
pub fn staged() -> Result<PathBuf, Error> {
    if let Some(given) = std::env::var_os("PALISADE_STAGE") {
        return Ok(given.into());
    }
    static BUILD: std::sync::Mutex<Option<PathBuf>> = std::sync::Mutex::new(None);
    let mut built = BUILD.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    if let Some(directory) = built.as_ref() {
        return Ok(directory.clone());
    }
    let target = std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| top().join("target"), PathBuf::from);
    let directory = target.join("stage");
    let mut make = palisade_testing::build_command("make");
    make.arg("stage").current_dir(top()).env("CARGO_TARGET_DIR", &target);
    let ran = make.output().map_err(|source| Error::Start { command: "make stage".to_owned(), source })?;
    Ran::from(ran).checked("make stage".to_owned())?;
    *built = Some(directory.clone());
    Ok(directory)
}

/// Some lab nodes with the build installed; they end with this value.
#[derive(Debug)]
pub struct Lab {
    name: String,
}

impl Lab {
    /// Start nodes (alice, bob, charlie…) with the build of `stage`; `options` go to `lab up`.
    ///
    /// # Errors
    /// Whatever `lab up` complains about.
    pub fn up(nodes: u32, stage: &Path, options: &[&str]) -> Result<Self, Error> {
        let lab = Self::named();
        let mut arguments = vec!["-n".to_owned(), nodes.to_string()];
        for path in [
            "sbin/palisade",
            "sbin/palisaded",
            "sbin/fence_palisade",
            "lib/palisade",
            "lib/ocf/resource.d/palisade",
        ] {
            let source = stage.join("usr").join(path);
            arguments.extend(["--bind".to_owned(), format!("{}:/usr/{path}:ro", source.display())]);
        }
        arguments.extend(options.iter().map(|&option| option.to_owned()));
        lab.command("up", &arguments)?;
        Ok(lab)
    }

    /// Start plain servers with systemd, ssh and everything in `stage`.
    ///
    /// # Errors
    /// Whatever `lab up` complains about.
    pub fn servers(nodes: usize, stage: &Path) -> Result<Self, Error> {
        Self::servers_with(nodes, stage, &[])
    }

    /// The same, with more options for `lab up`.
    ///
    /// # Errors
    /// Whatever `lab up` complains about.
    pub fn servers_with(nodes: usize, stage: &Path, options: &[&str]) -> Result<Self, Error> {
        let (lab, nodes, stage) = (Self::named(), nodes.to_string(), stage.display().to_string());
        lab.order(
            "up",
            &[&["--servers", "-n", &nodes, "--stage", &stage, "--disk-size", "64M"], options].concat(),
        )?;
        Ok(lab)
    }

    fn named() -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        Self { name: format!("test-{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed)) }
    }

    /// Another command of the lab about its nodes and networks, such as `kill alice`; returns its output.
    ///
    /// # Errors
    /// Whatever the lab complains about.
    pub fn order(&self, verb: &str, rest: &[&str]) -> Result<String, Error> {
        self.command(verb, &rest.iter().map(|&word| word.to_owned()).collect::<Vec<_>>())
    }

    fn command(&self, verb: &str, rest: &[String]) -> Result<String, Error> {
        let program = top().join("ocf-tests/lab/lab").display().to_string();
        let mut arguments = vec![program, verb.to_owned(), "--name".to_owned(), self.name.clone()];
        arguments.extend_from_slice(rest);
        must(&arguments)
    }

    /// Run a command in a node to its end, whatever its status.
    ///
    /// # Errors
    /// [`Error::Start`] when the lab's own command cannot be started.
    pub fn on(&self, node: &str, command: &[&str], text: &str) -> Result<Ran, Error> {
        let program = top().join("ocf-tests/lab/lab").display().to_string();
        let mut arguments = vec![program.as_str(), "exec", "--name", &self.name, node, "--"];
        arguments.extend_from_slice(command);
        run(&arguments, text)
    }

    /// Begin a command in a node; its output can be read while it runs.
    ///
    /// # Errors
    /// [`Error::Start`] when the lab's own command cannot be started.
    pub fn begin(&self, node: &str, command: &[&str]) -> Result<Child, Error> {
        let mut lab = Command::new(top().join("ocf-tests/lab/lab"));
        lab.args(["exec", "--name", &self.name, node, "--"]).args(command);
        lab.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        lab.spawn().map_err(|source| Error::Start { command: command.join(" "), source })
    }

    /// Run a command in a node that has to succeed; returns its standard output.
    ///
    /// # Errors
    /// [`Error::Status`] with what the command wrote.
    pub fn must_on(&self, node: &str, command: &[&str]) -> Result<String, Error> {
        let mut rest = vec![node.to_owned(), "--".to_owned()];
        rest.extend(command.iter().map(|&word| word.to_owned()));
        self.command("exec", &rest)
    }

    /// Drop traffic; the arguments are those of `lab partition`.
    ///
    /// # Errors
    /// Whatever `lab partition` complains about.
    pub fn partition(&self, arguments: &[&str]) -> Result<(), Error> {
        let rest: Vec<String> = arguments.iter().map(|&word| word.to_owned()).collect();
        self.command("partition", &rest).map(drop)
    }

    /// Stop all processes of a node; its kernel still answers.
    ///
    /// # Errors
    /// Whatever `lab freeze` complains about.
    pub fn freeze(&self, node: &str) -> Result<(), Error> {
        self.command("freeze", &[node.to_owned()]).map(drop)
    }

    /// Cut the power of a node.
    ///
    /// # Errors
    /// Whatever `lab kill` complains about.
    pub fn power_cut(&self, node: &str) -> Result<(), Error> {
        self.command("kill", &[node.to_owned()]).map(drop)
    }

    /// Write a file in a node.
    ///
    /// # Errors
    /// [`Error::Status`] when the node refuses it.
    pub fn write(&self, node: &str, path: &str, text: &str) -> Result<(), Error> {
        let ran = self.on(node, &["tee", path], text)?;
        if ran.success {
            return Ok(());
        }
        Err(Error::Status { command: format!("tee {path}"), status: "an error".to_owned(), output: ran.err })
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        // `down` deletes the logs, and a rare failure cannot be repeated to get them.
        if std::thread::panicking() {
            eprintln!("{}", self.command("logs", &[]).unwrap_or_else(|error| error.to_string()));
        }
        if let Err(error) = self.command("down", &[]) {
            eprintln!("the lab {} was not removed: {error}", self.name);
        }
    }
}
