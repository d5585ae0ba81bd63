//! Where a restic repository is, and the secrets that open it.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result, bail, ensure};
use palisade_conf::text::read_text;
use palisade_os::file::failed;
use palisade_plan::definition;
use palisade_volume::config::layout::check_name;
use serde::{Deserialize, Serialize};

use super::{restic, settings, target};

const FILE_BYTES_MAX: u64 = 64 << 10;

/// The prefixes of restic's locations, other than a directory.
const SCHEMES: [&str; 8] = ["sftp", "s3", "rest", "b2", "azure", "gs", "swift", "rclone"];

/// A repository on the command line.
#[derive(Clone, Debug, Default, clap::Args)]
#[group(id = "access")]
pub struct Options {
    /// A directory, sftp:USER@HOST:/PATH or s3:https://HOST/BUCKET (default: that of 'backup set')
    #[arg(long, value_name = "LOCATION", requires = "password_file")]
    pub repository: Option<String>,
    /// File with the password that encrypts the repository
    #[arg(long, value_name = "FILE", requires = "repository")]
    pub password_file: Option<PathBuf>,
    /// File with NAME=VALUE lines for restic, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY
    #[arg(long, value_name = "FILE", requires = "repository")]
    pub env_file: Option<PathBuf>,
    /// Instead of --repository: a name from /etc/palisade/backup-targets.toml
    #[arg(long, value_name = "NAME", conflicts_with_all = ["repository", "password_file", "env_file"])]
    pub target: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repository {
    /// As restic takes it. A directory is absolute. It has no secret.
    pub location: String,
    password: String,
    environment: BTreeMap<String, String>,
}

impl Options {
    /// None is given unless the definition has a password file.
    pub fn of(backup: &definition::Backup) -> Self {
        let definition::Backup { repository, password_file, env_file, .. } = backup.clone();
        Self {
            repository: password_file.is_some().then_some(repository),
            password_file,
            env_file,
            target: None,
        }
    }

    /// Replaces the name of a target with its location and files.
    fn resolved(&self) -> Result<Self> {
        self.target.as_deref().map_or_else(|| Ok(self.clone()), target::find)
    }

    /// The password file and the environment file, unless one of them cannot be read again, as with a pipe.
    pub fn lasting_files(&self) -> (Option<PathBuf>, Option<PathBuf>) {
        let Self { password_file, env_file, .. } = self.resolved().unwrap_or_default();
        let [password, env] = [password_file, env_file].map(|path| std::path::absolute(path?).ok());
        let lasts = |path: &PathBuf| {
            path.is_file()
                && path.to_str().is_some()
                && !["/dev/stdin", "/dev/fd", "/proc"].iter().any(|own| path.starts_with(own))
        };
        if password.iter().chain(&env).all(lasts) { (password, env) } else { (None, None) }
    }

    pub fn is_given(&self) -> bool {
        self.repository.is_some() || self.target.is_some()
    }

    /// The repository that the options name, if any.
    pub fn given(&self) -> Result<Option<Repository>> {
        let Self { repository: Some(location), password_file: Some(password), env_file, .. } =
            &self.resolved()?
        else {
            return Ok(None);
        };
        let environment = env_file.as_deref().map(|path| read(path, parse_environment));
        let repository = Repository {
            location: parse_location(location)?,
            password: read(password, parse_password)?,
            environment: environment.transpose()?.unwrap_or_default(),
        };
        repository.check_keys(palisade_os::file::exists(Path::new("/root/.aws/credentials")))?;
        Ok(Some(repository))
    }

    /// That repository, or else the one that this node uses for a volume.
    pub fn or_of(&self, name: &str) -> Result<Repository> {
        check_name(name)?;
        self.given()?.map_or_else(|| settings::repository_here(name), Ok)
    }
}

impl Repository {
    /// Its ID, as the settings have it or else as restic reports it.
    pub fn id(&self) -> Result<String> {
        // Each call of restic takes half a second to derive the key.
        static BY_LOCATION: Mutex<BTreeMap<String, String>> = Mutex::new(BTreeMap::new());
        let mut known = BY_LOCATION.lock().unwrap_or_else(PoisonError::into_inner);
        let stored = || {
            let mut here =
                settings::all().into_iter().filter(|settings| settings.is_on(&palisade_os::hostname()));
            here.find(|settings| settings.repository.location == self.location)
                .map(|settings| settings.repository_id)
        };
        let id = known
            .get(&self.location)
            .cloned()
            .or_else(stored)
            .map_or_else(|| restic::open(self, false), Ok)?;
        known.insert(self.location.clone(), id.clone());
        Ok(id)
    }

    /// Without keys, restic would ask the metadata service of a cloud for them.
    fn check_keys(&self, has_credentials_file: bool) -> Result<()> {
        const SOURCES: [&[&str]; 6] = [
            &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
            &["AWS_ACCESS_KEY", "AWS_SECRET_KEY"],
            &["MINIO_ACCESS_KEY", "MINIO_SECRET_KEY"],
            &["MINIO_ROOT_USER", "MINIO_ROOT_PASSWORD"],
            &["AWS_SHARED_CREDENTIALS_FILE"],
            &["AWS_WEB_IDENTITY_TOKEN_FILE"],
        ];
        let value = |name: &str| self.environment.get(name).map_or("", String::as_str);
        let has_keys = has_credentials_file
            || SOURCES.iter().any(|names| names.iter().all(|name| !value(name).is_empty()));
        ensure!(
            !self.location.starts_with("s3:") || has_keys || value("AWS_EC2_METADATA_DISABLED") == "false",
            "{} needs keys; add --env-file with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or with \
             AWS_EC2_METADATA_DISABLED=false to use the role of this instance",
            self.location
        );
        Ok(())
    }

    pub fn directory(&self) -> Option<&Path> {
        Some(Path::new(&self.location)).filter(|path| path.is_absolute())
    }

    /// What restic needs. Unlike its arguments, only root can read them.
    pub fn variables(&self) -> impl Iterator<Item = (&str, &str)> {
        let own = [("RESTIC_REPOSITORY", &*self.location), ("RESTIC_PASSWORD", &*self.password)];
        self.environment.iter().map(|(name, value)| (&**name, &**value)).chain(own)
    }
}

impl fmt::Debug for Repository {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.location)
    }
}

fn read<T>(path: &Path, parse: fn(&str) -> Result<T>) -> Result<T> {
    parse(&read_text(path, FILE_BYTES_MAX).map_err(failed("read", path))?)
        .with_context(|| path.display().to_string())
}

pub fn parse_location(text: &str) -> Result<String> {
    const FORMS: &str = "use a directory, sftp:USER@HOST:/PATH or s3:https://HOST/BUCKET";
    ensure!(!text.is_empty() && !text.contains(char::is_control), "invalid repository; {FORMS}");
    let authority = text.split_once("://").and_then(|(_, rest)| rest.rsplit_once('@'));
    if authority.is_some_and(|(user, _)| user.contains(':')) {
        bail!("the repository's location must not contain a password; put credentials into --env-file");
    }
    let directory = match text.split_once(':').filter(|(scheme, _)| !scheme.contains('/')) {
        Some((scheme, _)) if SCHEMES.contains(&scheme) => return Ok(text.to_owned()),
        Some(("local", directory)) => directory,
        Some(_) => bail!("invalid repository '{text}'; {FORMS}"),
        None => text,
    };
    let directory: PathBuf =
        std::path::absolute(directory).context("invalid directory")?.components().collect();
    Ok(directory.display().to_string())
}

/// Gives what `restic --password-file` reads from the same file.
fn parse_password(text: &str) -> Result<String> {
    let password = text.trim();
    ensure!(!password.is_empty(), "the file is empty; write a password into it");
    ensure!(!password.contains(['\n', '\0']), "the file must have only one line, the password");
    Ok(password.to_owned())
}

/// No error quotes a line, which may be a secret.
fn parse_environment(text: &str) -> Result<BTreeMap<String, String>> {
    let mut variables = BTreeMap::new();
    for (line, number) in text.lines().map(str::trim).zip(1..) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let is_name =
            |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        let pair = line.strip_prefix("export ").unwrap_or(line).split_once('=');
        let pair = pair.map(|(name, value)| (name.trim(), value.trim()));
        let Some((name, value)) = pair.filter(|(name, value)| is_name(name) && !value.contains('\0')) else {
            bail!("line {number}: expected NAME=VALUE");
        };
        if name.starts_with("RESTIC_PASSWORD") || name.starts_with("RESTIC_REPOSITORY") {
            bail!("line {number}: remove {name}; --repository and --password-file set it");
        }
        let unquoted = ['"', '\''].iter().find_map(|quote| value.strip_prefix(*quote)?.strip_suffix(*quote));
        if unquoted.is_none() && (value.starts_with(['"', '\'', '“', '‘']) || value.contains(" #")) {
            bail!("line {number}: put the value in straight quotes, and a comment on its own line");
        }
        if variables.insert(name.to_owned(), unquoted.unwrap_or(value).to_owned()).is_some() {
            bail!("line {number}: {name} is set twice");
        }
    }
    Ok(variables)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_is_absolute_and_has_no_password() {
        for (text, wanted) in [
            ("/mnt/a:b/", "/mnt/a:b"),
            ("local:/mnt//x", "/mnt/x"),
            ("sftp:me@host:/srv", "sftp:me@host:/srv"),
            ("sftp://me@host:2222//srv", "sftp://me@host:2222//srv"),
            ("s3:https://host:9000/bucket", "s3:https://host:9000/bucket"),
        ] {
            assert_eq!(parse_location(text).unwrap(), wanted);
        }
        assert!(parse_location("relative").unwrap().starts_with('/'));
        for text in ["", "a\nb", "me@host:/srv", "https://host/bucket", "rest:https://me:secret@host/"] {
            assert!(!parse_location(text).unwrap_err().to_string().contains("secret"));
        }
    }

    #[test]
    fn s3_needs_both_keys_or_the_choice_of_a_role() {
        let is_accepted = |location: &str, text: &str| {
            let (location, environment) = (location.to_owned(), parse_environment(text).unwrap());
            Repository { location, password: String::new(), environment }.check_keys(false).is_ok()
        };
        for text in ["", "AWS_ACCESS_KEY_ID=a", "AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY="] {
            assert!(!is_accepted("s3:host/bucket", text) && is_accepted("/srv", text), "{text}");
        }
        for text in ["AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b", "AWS_EC2_METADATA_DISABLED=false"] {
            assert!(is_accepted("s3:host/bucket", text), "{text}");
        }
    }

    #[test]
    fn variables_are_read_as_people_write_them() {
        let found = parse_environment("# S3\n\nexport A=1\n B = \"x #$y\" \nC='='\n").unwrap();
        assert_eq!(Vec::from_iter(found.values()), ["1", "x #$y", "="]);
        for text in
            ["secret", "A B=secret", "RESTIC_PASSWORD=secret", "A=secret # x", "A=“secret”", "A=1\nA=secret"]
        {
            let why = parse_environment(text).unwrap_err().to_string();
            assert!(why.starts_with("line ") && !why.contains("secret"), "{why}");
        }
    }
}
