//! An option of a volume as `KEY=VALUE`: its checks, and the edit that sets it.

use anyhow::{Context, Result, anyhow, bail};
use palisade_conf::options::{self, Class, Kind, OptionSpec};
use palisade_ui::text::suggestion;
use palisade_volume::config::edit::Edit;
use palisade_volume::config::layout::quoted;

const SECRET_BYTES_MAX: u64 = 4096;

pub struct Setting {
    pub spec: &'static OptionSpec,
    /// As it is written in the file.
    value: Option<String>,
}

/// Whether an edit only changes the speed of a resync. That is allowed while another command waits for one.
pub fn is_tuning(edit: &Edit) -> bool {
    matches!(edit, Edit::Set { option, .. } if option == "resync-rate" || option.starts_with("c-"))
}

impl Setting {
    pub fn parse(text: &str) -> Result<Self> {
        let Some((key, value)) = text.split_once('=') else {
            bail!("invalid setting '{}'; use KEY=VALUE, or 'KEY=' to remove an option", text.escape_debug());
        };
        let spec = find(key)?;
        if spec.name == "size" {
            bail!("'size' cannot be set; use 'palisade volume grow'");
        }
        let value = match value {
            "" => return Ok(Self { spec, value: None }),
            "-" if spec.is_secret() => read_secret()?,
            _ if spec.is_secret() => {
                bail!("other users can see a command line; use '{key}=-' and type the secret")
            }
            value => value.to_owned(),
        };
        if value.contains(char::is_control) || spec.validate(&value).is_err() {
            let shown = if spec.is_secret() { String::new() } else { format!(" '{}'", value.escape_debug()) };
            bail!("invalid value{shown} for '{key}'; expected: {}", spec.values());
        }
        let is_plain = !matches!(spec.kind, Kind::Text { .. })
            && value.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
        Ok(Self { spec, value: Some(if is_plain { value } else { quoted(&value) }) })
    }

    pub fn edit(&self) -> Edit {
        let (section, option) = (self.spec.class.section().to_owned(), self.spec.name.to_owned());
        Edit::Set { section, option, value: self.value.clone() }
    }

    pub fn shown(&self) -> String {
        match &self.value {
            Some(_) if self.spec.is_secret() => format!("{} is set", self.spec.name),
            Some(value) => format!("{} is {value}", self.spec.name),
            None => format!("{} is not set", self.spec.name),
        }
    }
}

/// The shortest key that names an option.
pub fn key_of(spec: &OptionSpec) -> String {
    if find(spec.name).is_ok() {
        spec.name.to_owned()
    } else {
        format!("{}.{}", spec.class.section(), spec.name)
    }
}

/// Checks a setting of a definition, and returns its shortest key.
pub fn checked_key(key: &str, value: &str) -> Result<String> {
    if find(key)?.is_secret() {
        bail!("a definition has no secrets; set '{key}' with 'palisade volume set'");
    }
    Ok(key_of(Setting::parse(&format!("{key}={value}"))?.spec))
}

/// The option that `NAME` or `SECTION.NAME` stands for.
fn find(key: &str) -> Result<&'static OptionSpec> {
    let (section, name) = key.split_once('.').map_or((None, key), |(section, name)| (Some(section), name));
    let is_settable = |spec: &&OptionSpec| {
        !matches!(spec.class, Class::Proxy | Class::Global) && !spec.name.starts_with('_')
    };
    let all = || options::table().iter().filter(is_settable);
    let mut found = all()
        .filter(|spec| spec.name == name && section.is_none_or(|section| section == spec.class.section()));
    let Some(spec) = found.next() else {
        let hint = suggestion(name, all().map(|spec| spec.name));
        bail!("unknown option '{}'.{hint} See 'man palisade-drbd.conf'", key.escape_debug());
    };
    match found.find(|other| other.class.section() != spec.class.section()) {
        Some(other) => bail!(
            "'{name}' is ambiguous; use {}.{name} or {}.{name}",
            spec.class.section(),
            other.class.section()
        ),
        None => Ok(spec),
    }
}

fn read_secret() -> Result<String> {
    let text = palisade_ui::input(SECRET_BYTES_MAX).and_then(|bytes| palisade_conf::text::decode(&bytes));
    let text = text.context("cannot read the secret from standard input")?;
    let secret = text.trim_end_matches(['\r', '\n']);
    if secret.is_empty() { Err(anyhow!("standard input has no secret")) } else { Ok(secret.to_owned()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_is_checked_and_quoted() {
        let parsed = |text| {
            Setting::parse(text)
                .map(|one| (one.spec.class.section(), one.value))
                .map_err(|why| why.to_string())
        };
        assert_eq!(parsed("c-max-rate=200M").unwrap(), ("disk", Some("200M".to_owned())));
        assert_eq!(parsed("net.tls=").unwrap(), ("net", None));
        assert_eq!(
            parsed(r#"split-brain=a "b"; }"#).unwrap(),
            ("handlers", Some(r#""a \"b\"; }""#.to_owned()))
        );
        for (text, why) in [
            ("tls", "use KEY=VALUE"),
            ("protocl=C", "Did you mean 'protocol'?"),
            ("protocol=D", "expected: "),
            ("split-brain=a\nb", "invalid value"),
            ("size=1G", "volume grow"),
            ("shared-secret=hunter2", "use 'shared-secret=-'"),
        ] {
            let error = parsed(text).unwrap_err();
            assert!(error.contains(why) && !error.contains("hunter2"), "{error}");
        }
    }
}
