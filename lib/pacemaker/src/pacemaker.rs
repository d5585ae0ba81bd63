//! What an agent asks of Pacemaker: its promotion score, node attributes, and where instances are promoted.
//!
//! Every call is one bounded child process with an argument list, never a shell. Scores go straight to
//! the attribute daemon, so they last until the node leaves (lifetime `reboot`) and cost no update of
//! the cluster's configuration unless they change.
//!
//! `crm_resource` answers in XML since Pacemaker 2.1.0. Of older releases the sentences are read.

use std::path::Path;
use std::time::Duration;

use quick_xml::Reader;
use quick_xml::events::Event;

use crate::Environment;
use crate::ParseError;
use palisade_os::Deadline;
use palisade_os::child::{self, ChildError, Output};

const SCORE_TOOL: &str = "attrd_updater";
const LOCATE_TOOL: &str = "crm_resource";

/// Most nodes read from one answer.
const NODES_MAX: usize = 4096;

/// Why the cluster gave no answer.
#[derive(Debug, thiserror::Error)]
pub enum PacemakerError {
    /// The tool could not be run or took too long.
    #[error(transparent)]
    Child(#[from] ChildError),
    /// The tool ran and refused.
    #[error("{tool} failed with exit code {code}: {message}. Check that Pacemaker is running on this node.")]
    Refused {
        /// The tool.
        tool: &'static str,
        /// Its exit code.
        code: i32,
        /// Its standard error on one line.
        message: String,
    },
    /// The tool's answer is not what is documented.
    #[error("Cannot parse the output of {tool}: {source}.")]
    Unreadable {
        /// The tool.
        tool: &'static str,
        /// What is wrong with the answer.
        source: ParseError,
    },
}

/// The cluster as one resource instance sees it.
#[derive(Debug, Clone)]
pub struct Pacemaker {
    instance: String,
    node: Option<String>,
}

impl Pacemaker {
    /// The view of the instance that Pacemaker's environment names.
    #[must_use]
    pub fn new(environment: &Environment) -> Self {
        Self { instance: environment.instance().to_owned(), node: environment.node().map(str::to_owned) }
    }

    /// Sets this node's promotion score.
    pub fn set_promotion_score(&self, score: u32, limit: Duration) -> Result<(), PacemakerError> {
        self.attribute(&self.attribute_name(), &["--update", &score.to_string()], limit)
    }

    /// Takes this node's promotion score away: it will not be promoted. Without a score this succeeds too.
    pub fn remove_promotion_score(&self, limit: Duration) -> Result<(), PacemakerError> {
        self.remove_attribute(&self.attribute_name(), limit)
    }

    /// Sets a transient attribute of this node. The attribute daemon writes it to the CIB after `delay`, a time in
    /// Pacemaker's notation, and applies the same delay to a later removal.
    pub fn set_attribute(
        &self,
        name: &str,
        value: &str,
        delay: &str,
        limit: Duration,
    ) -> Result<(), PacemakerError> {
        self.attribute(name, &["--update-both", value, "--delay", delay], limit)
    }

    /// Sets a transient attribute of this node, and keeps its delay.
    pub fn update_attribute(&self, name: &str, value: &str, limit: Duration) -> Result<(), PacemakerError> {
        self.attribute(name, &["--update", value], limit)
    }

    /// Removes a transient attribute of this node. Succeeds if there is none.
    pub fn remove_attribute(&self, name: &str, limit: Duration) -> Result<(), PacemakerError> {
        self.attribute(name, &["--delete"], limit)
    }

    /// Names of the nodes where the cluster knows a promoted instance of this resource.
    pub fn promoted_nodes(&self, limit: Duration) -> Result<Vec<String>, PacemakerError> {
        promoted_by(&palisade_os::program::find(LOCATE_TOOL)?, &self.instance, limit)
    }

    /// Name of the node attribute that holds the promotion score; the same in all versions
    /// (`spec/ocf-agents.md` §1.6).
    fn attribute_name(&self) -> String {
        format!("master-{}", self.instance)
    }

    fn attribute(&self, name: &str, what: &[&str], limit: Duration) -> Result<(), PacemakerError> {
        let mut args = vec!["--name", name];
        args.extend_from_slice(what);
        // Without a name the tool asks the cluster for that of the local node.
        if let Some(node) = &self.node {
            args.extend_from_slice(&["--node", node]);
        }
        call(SCORE_TOOL, &args, limit).map(drop)
    }
}

fn call(tool: &'static str, args: &[&str], limit: Duration) -> Result<Output, PacemakerError> {
    call_program(tool, &palisade_os::program::find(tool)?, args, limit)
}

/// Exit codes of Pacemaker's tools for an option they do not know, of all releases.
const USAGE_CODES: [i32; 3] = [2, 22, 64];

fn promoted_by(program: &Path, instance: &str, limit: Duration) -> Result<Vec<String>, PacemakerError> {
    let deadline = Deadline::after(limit);
    let plain = ["--resource", instance, "--locate"];
    let xml = [&plain[..], &["--output-as=xml"]].concat();
    let promoted = match call_program(LOCATE_TOOL, program, &xml, limit) {
        Err(PacemakerError::Refused { code, .. }) if USAGE_CODES.contains(&code) => {
            let output = call_program(LOCATE_TOOL, program, &plain, deadline.left())?;
            promoted_in_text(&output.stdout, &output.stderr)
        }
        output => promoted_in(&output?.stdout),
    };
    promoted.map_err(|source| PacemakerError::Unreadable { tool: LOCATE_TOOL, source })
}

/// Reads `resource p_r0 is running on: alice Master`, a line per node, and `resource p_r0 is NOT running`.
fn promoted_in_text(stdout: &str, stderr: &str) -> Result<Vec<String>, ParseError> {
    let mut promoted = Vec::new();
    let mut understood = false;
    for line in stdout.lines().chain(stderr.lines()) {
        understood |= line.trim_end().ends_with(" is NOT running");
        let Some((_, place)) = line.split_once(" is running on: ") else { continue };
        understood = true;
        let mut words = place.split_whitespace();
        if let (Some(node), Some("Master" | "Promoted")) = (words.next(), words.next()) {
            promoted.push(node.to_owned());
        }
    }
    if understood { Ok(promoted) } else { Err(ParseError::Structure("no resource location found")) }
}

fn call_program(
    tool: &'static str,
    program: &Path,
    args: &[&str],
    limit: Duration,
) -> Result<Output, PacemakerError> {
    let output = child::Command::new(program, args).run(limit)?;
    if output.success() {
        return Ok(output);
    }
    Err(PacemakerError::Refused { tool, code: output.code, message: output.stderr_line() })
}

/// Reads `<nodes><node state="promoted">NAME</node>…</nodes>`. The document must be complete, so that a
/// cut answer is never taken for "promoted nowhere".
fn promoted_in(xml: &str) -> Result<Vec<String>, ParseError> {
    let mut reader = Reader::from_str(xml);
    let mut promoted = Vec::new();
    let mut in_promoted = false;
    let mut name = String::new();
    let mut complete = false;
    loop {
        match reader.read_event()? {
            Event::Start(element) if element.name().as_ref() == "node" => {
                let state =
                    element.try_get_attribute("state")?.map(|attribute| attribute.value.to_ascii_lowercase());
                in_promoted = state.as_deref().is_some_and(|s| s == "promoted" || s == "master");
                name.clear();
            }
            Event::Text(text) if in_promoted => {
                name.push_str(&text);
            }
            Event::End(element) if element.name().as_ref() == "node" && in_promoted => {
                in_promoted = false;
                if promoted.len() < NODES_MAX {
                    promoted.push(name.trim().to_owned());
                }
            }
            Event::End(element) if element.name().as_ref() == "pacemaker-result" => complete = true,
            Event::Eof if complete => return Ok(promoted),
            Event::Eof => return Err(ParseError::Structure("unexpected end of output")),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCATED: &str = r#"<pacemaker-result api-version="2.25" request="crm_resource --locate">
  <nodes resource="p_r0">
    <node state="promoted">alice</node>
    <node>bob</node>
  </nodes>
  <status code="0" message="OK"/>
</pacemaker-result>
"#;

    #[test]
    fn promoted_nodes_are_read_from_xml() {
        assert_eq!(promoted_in(LOCATED).unwrap(), ["alice"]);
        let nobody = LOCATED.replace(r#" state="promoted""#, "");
        assert!(promoted_in(&nobody).unwrap().is_empty());
        let old = LOCATED.replace("promoted\"", "Master\"");
        assert_eq!(promoted_in(&old).unwrap(), ["alice"]);
    }

    #[test]
    fn a_cut_or_foreign_answer_is_no_answer() {
        for cut in [0, 10, 100, 150, LOCATED.len() - 5] {
            assert!(promoted_in(&LOCATED[..cut]).is_err(), "{cut}");
        }
        assert!(promoted_in("resource p_r0 is running on: alice Promoted\n").is_err());
        assert!(promoted_in("<a></b>").is_err());
    }

    /// As 2.0.5 of Debian 11 answers.
    #[test]
    fn a_crm_resource_without_xml_is_asked_in_its_own_words() {
        let dir = tempfile::tempdir().unwrap();
        let tool = dir.path().join("crm_resource");
        let promoted = |answer: &str| {
            let script = format!(
                "#!/bin/sh\ncase \"$*\" in *output-as*) echo 'unrecognized option' >&2; exit 64;; esac\n{answer}\n"
            );
            palisade_testing::write_executable(&tool, script);
            promoted_by(&tool, "p_r0", Duration::from_secs(5))
        };
        let two =
            "echo 'resource p_r0 is running on: alice Master'; echo 'resource p_r0 is running on: bob '";
        assert_eq!(promoted(two).unwrap(), ["alice"]);
        assert!(promoted("echo 'resource p_r0 is NOT running' >&2").unwrap().is_empty());
        assert!(matches!(promoted("true"), Err(PacemakerError::Unreadable { .. })));
        assert!(matches!(promoted("exit 102"), Err(PacemakerError::Refused { code: 102, .. })));
    }

    #[test]
    fn refusals_and_hangs_are_errors() {
        let dir = tempfile::tempdir().unwrap();
        let tool = dir.path().join("tool");
        let script = |body: &str| {
            palisade_testing::write_executable(&tool, format!("#!/bin/sh\n{body}\n"));
            call_program("tool", &tool, &["--name", "x; exit 0"], Duration::from_millis(300))
        };
        assert_eq!(script("echo \"$2\"").unwrap().stdout, "x; exit 0\n");
        let error = script("echo 'Could not connect:\nTransport' >&2; exit 102").unwrap_err();
        assert!(error.to_string().contains("exit code 102: Could not connect: Transport"), "{error}");
        assert!(matches!(script("sleep 9"), Err(PacemakerError::Child(ChildError::TimedOut { .. }))));
    }

    #[test]
    fn attribute_has_the_historic_name() {
        let environment = Environment::from_vars([("OCF_RESOURCE_INSTANCE", "p_r0")]);
        assert_eq!(Pacemaker::new(&environment).attribute_name(), "master-p_r0");
    }
}
