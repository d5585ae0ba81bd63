//! Removes secrets from the files of a report.
//!
//! A configuration keeps only the values that are known to be harmless. Each value that it loses is then also removed from
//! all other files, because a log may quote it.

use std::collections::BTreeSet;

use palisade_conf::FileSource;
use palisade_conf::lint::{NoFacts, lint};
use palisade_pacemaker::cib::xml::Element;
use palisade_volume::config::edit::tokens;

const HIDDEN: &str = "(hidden)";

/// A shorter value would match ordinary words in a log.
const SEARCHED_LENGTH_MIN: usize = 4;

/// The parameters of resource and fence agents that are never secret.
const HARMLESS_PARAMETERS: [&str; 20] = [
    "drbd_resource",
    "drbdconf",
    "adjust_master_score",
    "device",
    "directory",
    "fstype",
    "ip",
    "cidr_netmask",
    "nic",
    "ipaddr",
    "port",
    "plug",
    "pgdata",
    "pgctl",
    "socketdir",
    "datadir",
    "config",
    "iqn",
    "implementation",
    "standby",
];

/// The values that were removed so far.
#[derive(Default)]
pub struct Secrets(BTreeSet<String>);

impl Secrets {
    fn learn(&mut self, value: &str) {
        if value.len() >= SEARCHED_LENGTH_MIN && !["true", "false"].contains(&value) {
            self.0.insert(value.to_owned());
        }
    }

    /// The text without any value that was learnt.
    pub fn hide(&self, text: &str) -> String {
        let mut secrets: Vec<&String> = self.0.iter().collect();
        // One may be a part of another.
        secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        secrets.into_iter().fold(text.to_owned(), |text, secret| {
            if text.contains(secret) { text.replace(secret, HIDDEN) } else { text }
        })
    }

    /// All files of the configuration, even if it is invalid.
    pub fn drbd_conf(&mut self) -> Option<String> {
        let files = lint(&palisade_conf::default_file("/etc", &FileSource)?, &FileSource, &NoFacts).files;
        Some(files.iter().map(|(path, text)| format!("# {path}\n{}\n", self.resource_file(text))).collect())
    }

    /// Without its comments, which may hold an old secret, and without the arguments of its handlers.
    fn resource_file(&mut self, text: &str) -> String {
        let (mut shown, mut path, mut statement) = (String::new(), Vec::new(), Vec::<String>::new());
        for (word, _) in tokens(text) {
            if !matches!(&*word, "{" | "}" | ";") {
                statement.push(word);
                continue;
            }
            let is_handler = path.last().is_some_and(|section| section == "handlers");
            // A missing semicolon joins two statements.
            let secret_from =
                is_handler.then_some(0).or_else(|| statement.iter().position(|word| word.contains("secret")));
            for value in statement.iter_mut().skip(secret_from.map_or(usize::MAX, |at| at + 1)) {
                let program = value
                    .split_whitespace()
                    .next()
                    .filter(|first| is_handler && first.starts_with('/'))
                    .unwrap_or_default();
                if program != value {
                    self.learn(value.get(program.len()..).unwrap_or_default().trim());
                    *value = format!("{program} {HIDDEN}").trim().to_owned();
                }
            }
            if word == "}" {
                path.pop();
            }
            let separator = if word == "{" { " " } else { "" };
            shown +=
                &format!("{}{}{separator}{word}\n", "    ".repeat(path.len().min(8)), statement.join(" "));
            path.extend(statement.first().cloned().or(Some(String::new())).filter(|_| word == "{"));
            statement.clear();
        }
        shown
    }

    /// The configuration section alone: the status section has digests of the passwords.
    pub fn cib(&mut self, text: &str) -> Option<String> {
        let mut configuration = Element::parse(text).ok()?.child("configuration")?.clone();
        self.element(&mut configuration, false);
        Some(configuration.to_xml().replace("><", ">\n<"))
    }

    fn element(&mut self, element: &mut Element, is_parameter: bool) {
        let name = element.get("name").unwrap_or_default();
        let is_harmless = HARMLESS_PARAMETERS.contains(&name) || name.starts_with("pcmk_");
        if is_parameter && !is_harmless || element.name == "recipient" {
            let is_searched = is_secret_name(name) || element.name == "recipient";
            for (_, value) in element.attributes.iter_mut().filter(|(key, _)| key == "value") {
                let value = std::mem::replace(value, HIDDEN.to_owned());
                if is_searched {
                    self.learn(&value);
                }
            }
        }
        let has_parameters = element.name == "instance_attributes";
        element.children.iter_mut().for_each(|child| self.element(child, has_parameters));
    }

    /// A file of `key: value` or `key = value` lines, without its comments and the values of secret keys.
    pub fn hide_keys(&mut self, text: &str) -> String {
        let line = |line: &str| match line.split_once([':', '=']).filter(|(key, _)| is_secret_name(key)) {
            Some((key, value)) => {
                self.learn(value.trim());
                format!("{key}: {HIDDEN}\n")
            }
            None => format!("{line}\n"),
        };
        text.lines().filter(|line| !line.trim_start().starts_with('#')).map(line).collect()
    }

    /// The file itself is left out, but the log may quote its URLs and passwords.
    pub fn learn_notify_toml(&mut self) {
        let text = palisade_conf::text::read("/etc/palisade/notify.toml").unwrap_or_default();
        for (key, value) in text
            .lines()
            .filter(|line| !line.trim_start().starts_with('#'))
            .filter_map(|line| line.split_once('='))
        {
            if is_secret_name(key) || value.contains("://") {
                value.split(['"', '\'']).skip(1).step_by(2).for_each(|string| self.learn(string));
            }
        }
    }
}

fn is_secret_name(name: &str) -> bool {
    let name = name.trim().to_ascii_lowercase();
    name != "token"
        && name != "token_coefficient"
        && ["pass", "secret", "key", "token_", "_token", "community", "auth", "credential"]
            .iter()
            .any(|part| name.contains(part))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_secret_is_left_in_a_configuration_or_in_a_log() {
        let mut secrets = Secrets::default();
        let resource = secrets.resource_file(
            "resource web { # was: s3cret0\n net { protocol C shared-secret \"s3cret1\"; }\n\
             handlers { split-brain \"/bin/curl -u me:s3cret2\"; pri-lost \"KEY=s3cret3 x\"; fence-peer /bin/fence;\n\
             out-of-sync \"/bin/tell --secret=s3cret8\"; } }",
        );
        let cib = secrets.cib(
            r#"<cib><configuration><instance_attributes><nvpair name="ip" value="10.0.0.1"/><nvpair name="passwd" value="s3cret4"/>
            <nvpair name="unheard-of" value="s3cret5"/></instance_attributes></configuration><status digest="s3cret6"/></cib>"#,
        );
        let corosync = secrets.hide_keys("totem {\n token: 1000\n key: s3cret7\n}\n");
        let log = secrets.hide("ran /bin/curl -u me:s3cret2 with s3cret1, s3cret4 and s3cret7");
        let all = [resource, cib.unwrap(), corosync, log].concat();
        assert!(!all.contains("s3cret"), "{all}");
        for kept in [
            "protocol C",
            "split-brain /bin/curl (hidden);",
            "fence-peer /bin/fence;",
            "10.0.0.1",
            "token: 1000",
        ] {
            assert!(all.contains(kept), "{kept}: {all}");
        }
    }
}
