//! The kernel's DRBD, driven through the installed `drbdsetup` and `drbdadm`.
//!
//! The reference's names may also be links to our own program: a tool that is ours is never run
//! from here, so that nothing calls itself in a circle.

use std::ffi::OsStr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use palisade_os::child::{ChildError, Command, Output};
use thiserror::Error;

use crate::ResourceStatus;
use crate::kernel_text::{ParseError, parse_status_text};
use crate::proc_drbd;

/// Set for every kernel tool started here. Our own multicall program refuses to act as a kernel tool when it is set.
pub const NESTED_ENV: &str = "PALISADE_KERNEL_TOOL";

/// Marks the `/proc/drbd` that clients of the bundled engine are shown, and tells it from the kernel's.
pub const BUNDLED_TAG: &str = "GIT-hash: palisade-";

const OUTPUT_BYTES_MAX: usize = 16 << 20;
const SEARCH_ALSO: &[&str] = &["/usr/sbin", "/sbin", "/usr/bin"];

/// Why the kernel could not be asked.
#[derive(Debug, Error)]
pub enum KernelError {
    /// No usable tool is installed.
    #[error("cannot find '{tool}' from drbd-utils in PATH; install drbd-utils to manage kernel DRBD")]
    NoTool {
        /// Its name.
        tool: &'static str,
    },
    /// The tool did not start, or timed out.
    #[error(transparent)]
    Child(#[from] ChildError),
    /// The tool failed.
    #[error("'{command}' failed with exit code {code}: {stderr}")]
    Failed {
        /// What was run.
        command: String,
        /// Exit code, or 128 plus the signal.
        code: i32,
        /// What it said.
        stderr: String,
    },
    /// The output is not understood.
    #[error("cannot parse the output of '{command}': {source}")]
    Output {
        /// What was run.
        command: String,
        /// What is wrong with it.
        source: ParseError,
    },
}

/// The kernel's engine.
#[derive(Debug, Clone)]
pub struct Kernel {
    drbdsetup: PathBuf,
    drbdadm: Option<PathBuf>,
    version_file: PathBuf,
}

impl Kernel {
    /// Whether the module is loaded.
    #[must_use]
    pub fn loaded() -> bool {
        Path::new("/sys/module/drbd").exists()
            || std::fs::read_to_string(proc_drbd::path()).is_ok_and(|text| !text.contains(BUNDLED_TAG))
    }

    /// The installed tools.
    ///
    /// # Errors
    /// If there is no `drbdsetup` that is not ours.
    pub fn find() -> Result<Self, KernelError> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        Self::find_in(std::env::split_paths(&path).chain(SEARCH_ALSO.iter().map(PathBuf::from)))
    }

    /// The tools in these directories, first match.
    ///
    /// # Errors
    /// If there is no `drbdsetup` that is not ours.
    pub fn find_in(directories: impl Iterator<Item = PathBuf>) -> Result<Self, KernelError> {
        let directories: Vec<PathBuf> = directories.collect();
        let tool = |name: &str| directories.iter().map(|d| d.join(name)).find(|p| is_foreign_tool(p));
        let drbdsetup = tool("drbdsetup").ok_or(KernelError::NoTool { tool: "drbdsetup" })?;
        Ok(Self { drbdsetup, drbdadm: tool("drbdadm"), version_file: proc_drbd::path() })
    }

    /// The same tools, but the module's version is read from `path` instead of `/proc/drbd`.
    #[must_use]
    pub fn with_version_file(mut self, path: PathBuf) -> Self {
        self.version_file = path;
        self
    }

    /// Path of the reference's `drbdadm`.
    ///
    /// # Errors
    /// If none is installed.
    pub fn drbdadm(&self) -> Result<&Path, KernelError> {
        self.drbdadm.as_deref().ok_or(KernelError::NoTool { tool: "drbdadm" })
    }

    /// Path of the reference's `drbdsetup`.
    #[must_use]
    pub fn drbdsetup(&self) -> &Path {
        &self.drbdsetup
    }

    /// State of one resource (an empty list if the kernel does not know it) or of all.
    ///
    /// # Errors
    /// If the tool fails or says something that is not understood.
    pub fn status(
        &self,
        resource: Option<&str>,
        limit: Duration,
    ) -> Result<Vec<ResourceStatus>, KernelError> {
        let old = self.is_84();
        let mut args = vec!["status"];
        args.extend(resource);
        args.extend(if old { &["--verbose", "--statistics"][..] } else { &["--json"] });
        let out = run_tool(&self.drbdsetup, &args, Nested::Yes, limit)?;
        let command = || command_line(&self.drbdsetup, &args);
        if out.code == 10 && resource.is_some() {
            return Ok(Vec::new());
        }
        if out.code != 0 {
            return Err(KernelError::Failed {
                command: command(),
                code: out.code,
                stderr: out.stderr.trim().to_owned(),
            });
        }
        let mut all = if old {
            parse_status_text(&out.stdout)
                .map_err(|source| KernelError::Output { command: command(), source })?
        } else {
            ResourceStatus::read_all(&out.stdout)
                .map_err(|e| KernelError::Output { command: command(), source: e.into() })?
        };
        for resource in &mut all {
            resource.sort();
        }
        Ok(all)
    }

    /// State of a resource of the 8.x module, without asking the module over netlink; `None` if the module
    /// is another one or `minors` does not name the volumes.
    pub(crate) fn status_of_84(
        resource: &str,
        minors: &[u32],
    ) -> Option<Result<Option<ResourceStatus>, KernelError>> {
        let path = proc_drbd::path();
        let text = proc_drbd::read(&path).filter(|text| proc_drbd::is_84(text) && !minors.is_empty())?;
        let unreadable = |source| KernelError::Output { command: format!("cat {}", path.display()), source };
        Some(proc_drbd::parse(&text, resource, minors).map_err(unreadable))
    }

    /// Runs `drbdsetup` with these arguments.
    ///
    /// # Errors
    /// If it does not start or end. A non-zero exit code is no error here.
    pub fn run_drbdsetup<S: AsRef<OsStr>>(&self, args: &[S], limit: Duration) -> Result<Output, KernelError> {
        run_tool(&self.drbdsetup, args, Nested::Yes, limit)
    }

    /// Runs `drbdadm` with these arguments.
    ///
    /// # Errors
    /// If none is installed, or it does not start or end. A non-zero exit code is no error here.
    pub fn run_drbdadm<S: AsRef<OsStr>>(&self, args: &[S], limit: Duration) -> Result<Output, KernelError> {
        run_tool(self.drbdadm()?, args, Nested::Yes, limit)
    }

    /// Runs the `drbdmeta` that is installed beside `drbdsetup`.
    ///
    /// # Errors
    /// If it does not start or end. A non-zero exit code is no error here.
    pub fn run_drbdmeta<S: AsRef<OsStr>>(&self, args: &[S], limit: Duration) -> Result<Output, KernelError> {
        run_tool(&self.drbdsetup.with_file_name("drbdmeta"), args, Nested::Yes, limit)
    }

    /// Whether the loaded module is an 8.x one, whose `drbdsetup` has no `--json`.
    fn is_84(&self) -> bool {
        proc_drbd::read(&self.version_file).is_some_and(|text| proc_drbd::is_84(&text))
    }
}

/// Whether that file can be run and is not our own program, directly or through links.
fn is_foreign_tool(path: &Path) -> bool {
    let Ok(real) = path.canonicalize() else { return false };
    let Ok(meta) = real.metadata() else { return false };
    if !meta.is_file() || meta.mode() & 0o111 == 0 {
        return false;
    }
    if real.file_name().is_some_and(|n| n.to_string_lossy().starts_with("palisade")) {
        return false;
    }
    let own = palisade_os::program::current().and_then(std::fs::metadata);
    !own.is_ok_and(|own| own.dev() == meta.dev() && own.ino() == meta.ino())
}

fn command_line<S: AsRef<OsStr>>(tool: &Path, args: &[S]) -> String {
    let mut line = tool.file_name().unwrap_or(tool.as_os_str()).to_string_lossy().into_owned();
    for arg in args {
        line.push(' ');
        line.push_str(&arg.as_ref().to_string_lossy());
    }
    line
}

/// Whether [`NESTED_ENV`] is set for a tool.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Nested {
    Yes,
    No,
}

/// Runs a tool with empty input, collects its output, kills it at the limit.
pub(crate) fn run_tool<S: AsRef<OsStr>>(
    tool: &Path,
    args: &[S],
    nested: Nested,
    limit: Duration,
) -> Result<Output, KernelError> {
    let nested = (nested == Nested::Yes).then_some((NESTED_ENV, "1"));
    Ok(Command::new(tool, args).envs(nested).output_bytes_max(OUTPUT_BYTES_MAX).in_foreground().run(limit)?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    fn script(dir: &Path, name: &str, text: &str) -> PathBuf {
        let path = dir.join(name);
        palisade_testing::write_executable(&path, format!("#!/bin/sh\n{text}\n"));
        path
    }

    #[test]
    fn our_own_program_is_never_taken_for_the_reference() {
        let dir = tempfile::tempdir().unwrap();
        script(dir.path(), "palisade", "exit 0");
        let ours = dir.path().join("ours");
        std::fs::create_dir(&ours).unwrap();
        symlink(dir.path().join("palisade"), ours.join("drbdsetup")).unwrap();
        assert!(matches!(Kernel::find_in([ours.clone()].into_iter()), Err(KernelError::NoTool { .. })));
        // Under its own inode too, whatever it is called.
        let copy = dir.path().join("copy");
        std::fs::create_dir(&copy).unwrap();
        symlink(palisade_os::program::current().unwrap(), copy.join("drbdsetup")).unwrap();
        assert!(Kernel::find_in([copy.clone()].into_iter()).is_err());
        let real = dir.path().join("real");
        std::fs::create_dir(&real).unwrap();
        let tool = script(&real, "drbdsetup", "exit 0");
        let found = Kernel::find_in([ours, copy, real].into_iter()).unwrap();
        assert_eq!(found.drbdsetup(), tool);
        assert!(matches!(found.drbdadm(), Err(KernelError::NoTool { tool: "drbdadm" })));
    }

    #[test]
    fn tools_get_the_mark_and_their_outcome_comes_back() {
        let dir = tempfile::tempdir().unwrap();
        script(dir.path(), "drbdsetup", "echo \"$PALISADE_KERNEL_TOOL $*\"; echo oops >&2; exit 17");
        let kernel = Kernel::find_in(std::iter::once(dir.path().to_owned())).unwrap();
        let out = kernel.run_drbdsetup(&["primary", "r0"], TIMEOUT).unwrap();
        assert_eq!((out.code, out.stdout.as_str(), out.stderr.as_str()), (17, "1 primary r0\n", "oops\n"));
    }

    #[test]
    fn a_tool_that_hangs_is_killed() {
        let dir = tempfile::tempdir().unwrap();
        script(dir.path(), "drbdsetup", "exec sleep infinity");
        let kernel = Kernel::find_in(std::iter::once(dir.path().to_owned())).unwrap();
        let short = Duration::from_millis(100);
        let error = kernel.run_drbdsetup(&["status"], short).unwrap_err();
        assert!(
            matches!(error, KernelError::Child(ChildError::TimedOut { timeout, .. }) if timeout <= short),
            "{error}"
        );
    }

    #[test]
    fn status_of_the_newer_module_is_json_and_unknown_resources_are_none() {
        let dir = tempfile::tempdir().unwrap();
        let text = include_str!("../tests/data/status-9.2.18.json");
        std::fs::write(dir.path().join("json"), text).unwrap();
        let here = dir.path().display();
        script(
            dir.path(),
            "drbdsetup",
            &format!(
                "case \"$*\" in 'status r0 --json') cat {here}/json;; *) printf '[\\n]\\n'; exit 10;; esac"
            ),
        );
        let kernel = Kernel::find_in(std::iter::once(dir.path().to_owned()))
            .unwrap()
            .with_version_file(dir.path().join("none"));
        assert_eq!(kernel.status(Some("r0"), TIMEOUT).unwrap()[0].name, "r0");
        assert!(kernel.status(Some("r1"), TIMEOUT).unwrap().is_empty());
        assert!(matches!(kernel.status(None, TIMEOUT), Err(KernelError::Failed { code: 10, .. })));
    }
}
