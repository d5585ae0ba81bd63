//! The one table of options: names, ranges, defaults, units, and how a value is checked
//! (spec/drbd-conf.md §10 and §2 for units).

pub mod engine;
mod table;

use std::fmt;
use std::sync::Arc;

use smol_str::SmolStr;

use crate::error::Shown;
use engine::Support;

/// Which list an option belongs to. `disk { }` holds three of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Class {
    /// `net`: per connection.
    Net,
    /// `disk`: per attached backing device.
    Attach,
    /// `disk`: per minor, known before attaching.
    Device,
    /// `disk`: per volume of a peer.
    PeerDevice,
    /// `options`: per resource.
    Resource,
    /// `startup`.
    Startup,
    /// `handlers`.
    Handler,
    /// `proxy` and proxy `options`.
    Proxy,
    /// `global`.
    Global,
}

impl Class {
    /// Name of the section that holds such options.
    #[must_use]
    pub fn section(self) -> &'static str {
        match self {
            Class::Net => "net",
            Class::Attach | Class::Device | Class::PeerDevice => "disk",
            Class::Resource => "options",
            Class::Startup => "startup",
            Class::Handler => "handlers",
            Class::Proxy => "proxy",
            Class::Global => "global",
        }
    }

    /// The `drbdsetup` commands that take such options: the one that creates the object first.
    #[must_use]
    pub fn commands(self) -> &'static [&'static str] {
        match self {
            Class::Net => &["new-peer", "net-options"],
            Class::Attach => &["attach", "disk-options"],
            Class::Device => &["new-minor"],
            Class::PeerDevice => &["peer-device-options"],
            Class::Resource => &["new-resource", "resource-options"],
            Class::Startup => &["wait-connect-resource", "wait-sync-resource"],
            Class::Handler | Class::Proxy | Class::Global => &[],
        }
    }
}

/// What a plain number counts; a suffix is always about bytes and is converted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    /// Just a number.
    Plain,
    /// Tenths of a second.
    Deciseconds,
    /// Seconds.
    Seconds,
    /// Milliseconds.
    Milliseconds,
    /// Bytes.
    Bytes,
    /// 512-byte sectors.
    Sectors,
    /// KiB per second.
    KibPerSecond,
}

impl Unit {
    /// Bytes one step of the unit stands for when a value has a suffix.
    #[must_use]
    pub fn bytes(self) -> u64 {
        match self {
            Unit::Sectors => 512,
            Unit::KibPerSecond => 1024,
            _ => 1,
        }
    }
}

/// The shape of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// `yes` or `no`.
    Bool {
        /// Value when not set.
        default: bool,
    },
    /// A number within a range, in the base unit.
    Number {
        /// Smallest value.
        min: u64,
        /// Largest value.
        max: u64,
        /// Value when not set.
        default: u64,
        /// Base unit.
        unit: Unit,
        /// Values outside of the range pass and are clamped by the engine.
        clamps: bool,
    },
    /// One of some words.
    Enum {
        /// The words.
        words: &'static [&'static str],
        /// Value when not set.
        default: &'static str,
    },
    /// A number within a range or one of some words.
    NumberOrWord {
        /// Smallest number.
        min: u64,
        /// Largest number.
        max: u64,
        /// The words.
        words: &'static [&'static str],
        /// Value when not set.
        default: &'static str,
    },
    /// Any text up to a length in bytes.
    Text {
        /// Longest text.
        max_len: usize,
    },
    /// `RESOURCE` or `RESOURCE/VOLUME` in a file, a minor (or -1) on a command line.
    Dependency,
}

/// One option.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OptionSpec {
    /// Name as written in files.
    pub name: &'static str,
    /// List it belongs to.
    pub class: Class,
    /// Shape of its value.
    pub kind: Kind,
    /// What the bundled engine does with it.
    pub support: Support,
    /// What it is for, in a sentence.
    pub about: &'static str,
}

/// A checked value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Canonical {
    /// `yes` or `no`.
    Bool(bool),
    /// Number in the base unit.
    Number(u64),
    /// Word of an enumeration, in its standard spelling.
    Word(&'static str),
    /// Free text.
    Text(String),
}

impl fmt::Display for Canonical {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Canonical::Bool(value) => f.write_str(if *value { "yes" } else { "no" }),
            Canonical::Number(value) => write!(f, "{value}"),
            Canonical::Word(value) => f.write_str(value),
            Canonical::Text(value) => f.write_str(value),
        }
    }
}

/// Why a value is refused. The text completes the sentence "Value is ...".
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OptionError {
    /// Not one of the words.
    #[error("not valid.{}", allowed(.words))]
    NotValid {
        /// Words to print; none for number-or-word options.
        words: &'static [&'static str],
    },
    /// Not a boolean word.
    #[error("not 'yes' or 'no'.")]
    NotYesNo,
    /// Not digits with an optional unit.
    #[error("not a number.")]
    NotANumber,
    /// Below the range.
    #[error("too small.")]
    TooSmall,
    /// Above the range.
    #[error("too big.")]
    TooBig,
    /// Text above its length.
    #[error("too long.\nmax len: {max_len}")]
    TooLong {
        /// Longest text in bytes.
        max_len: usize,
    },
}

fn allowed(words: &[&str]) -> String {
    if words.is_empty() { String::new() } else { format!("\nAllowed values are: {}", words.join(" | ")) }
}

/// All options, section by section in the order of the reference's lists.
#[must_use]
pub fn table() -> &'static [OptionSpec] {
    table::TABLE
}

/// The options of one class, in order.
pub fn of(class: Class) -> std::slice::Iter<'static, OptionSpec> {
    /// Where the options of each class start; those of one stand together.
    const STARTS: [usize; Class::Global as usize + 2] = {
        let mut starts = [table::TABLE.len(); Class::Global as usize + 2];
        let mut index = table::TABLE.len();
        while index > 0 {
            index -= 1;
            starts[table::TABLE[index].class as usize] = index;
        }
        starts
    };
    let [start, end] =
        [class as usize, class as usize + 1].map(|at| STARTS.get(at).copied().unwrap_or_default());
    table().get(start..end).unwrap_or_default().iter()
}

/// Finds an option by name in a section (`net`, `disk`, `options`, ...) or for a `drbdsetup` command
/// (`new-peer`, `attach`, ...). `bitmap` in `disk` is the attach option.
#[must_use]
pub fn find(section_or_command: &str, name: &str) -> Option<&'static OptionSpec> {
    table().iter().find(|spec| {
        spec.name == name
            && (spec.class.section() == section_or_command
                || spec.class.commands().contains(&section_or_command))
    })
}

/// Finds an option by name in one class.
#[must_use]
pub fn find_in(class: Class, name: &str) -> Option<&'static OptionSpec> {
    of(class).find(|spec| spec.name == name)
}

/// The option whose name is most like `name`, if any is close enough to be worth suggesting.
#[must_use]
pub fn nearest(name: &str) -> Option<&'static OptionSpec> {
    let found = closest(name, table().iter().map(|spec| spec.name).filter(|name| !name.starts_with('_')))?;
    table().iter().find(|spec| spec.name == found)
}

/// The word most like `word`, if any is close enough to be worth suggesting.
#[must_use]
pub fn closest<'a>(word: &str, words: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    const LONGEST: usize = 64;
    if word.len() > LONGEST {
        return None;
    }
    let limit = (word.len() / 3).max(1);
    words
        .filter(|known| known.len().abs_diff(word.len()) <= limit)
        .map(|known| (strsim::osa_distance(word, known), known))
        .min_by_key(|(distance, _)| *distance)
        .filter(|(distance, _)| *distance <= limit)
        .map(|(_, known)| known)
}

impl OptionSpec {
    /// The values it takes, in words: `1 to 600 tenths of a second`.
    #[must_use]
    pub fn values(&self) -> String {
        let of = |unit| match unit {
            Unit::Plain => "",
            Unit::Deciseconds => " tenths of a second",
            Unit::Seconds => " seconds",
            Unit::Milliseconds => " milliseconds",
            Unit::Bytes => " bytes",
            Unit::Sectors => " sectors (512 bytes each)",
            Unit::KibPerSecond => " KiB per second",
        };
        match self.kind {
            Kind::Bool { .. } => "yes or no".to_owned(),
            Kind::Number { min, max: u64::MAX, unit, .. } => format!("{min} or more{}", of(unit)),
            Kind::Number { min, max, unit, .. } => format!("{min} to {max}{}", of(unit)),
            Kind::Enum { words, .. } => words.join(", "),
            Kind::NumberOrWord { min, max, words, .. } => format!("{min} to {max}, or {}", words.join(", ")),
            Kind::Text { max_len } => format!("string of up to {max_len} bytes"),
            Kind::Dependency => "RESOURCE or RESOURCE/VOLUME".to_owned(),
        }
    }

    /// Whether the value must not appear in logs and `Debug` output.
    #[must_use]
    pub fn is_secret(&self) -> bool {
        self.name == "shared-secret"
    }

    /// Whether the value may be left out (`yes`) and the name prefixed with `no-`.
    #[must_use]
    pub fn is_bool(&self) -> bool {
        matches!(self.kind, Kind::Bool { .. })
    }

    /// The value in effect when nothing is set.
    #[must_use]
    pub fn default(&self) -> Canonical {
        match self.kind {
            Kind::Bool { default } => Canonical::Bool(default),
            Kind::Number { default, .. } => Canonical::Number(default),
            Kind::Enum { default, .. } | Kind::NumberOrWord { default, .. } => Canonical::Word(default),
            Kind::Text { .. } => Canonical::Text(String::new()),
            Kind::Dependency => Canonical::Text("-1".to_owned()),
        }
    }

    /// Checks a value as written in a file: units `K M G s`, words, `yes`/`no`, lengths.
    ///
    /// # Errors
    /// Why the value is refused.
    pub fn validate(&self, text: &str) -> Result<Canonical, OptionError> {
        match self.kind {
            Kind::Bool { .. } => match text {
                "yes" => Ok(Canonical::Bool(true)),
                "no" => Ok(Canonical::Bool(false)),
                _ => Err(OptionError::NotYesNo),
            },
            Kind::Number { clamps: true, unit, .. } => number(text, unit).map(Canonical::Number),
            Kind::Number { min, max, unit, .. } => ranged(text, unit, min, max).map(Canonical::Number),
            Kind::Enum { words, .. } => words
                .iter()
                .find(|word| **word == text || (self.name == "protocol" && word.eq_ignore_ascii_case(text)))
                .map(|word| Canonical::Word(word))
                .ok_or(OptionError::NotValid { words }),
            Kind::NumberOrWord { min, max, words, .. } => match words.iter().find(|word| **word == text) {
                Some(word) => Ok(Canonical::Word(word)),
                None => match ranged(text, Unit::Plain, min, max) {
                    Err(OptionError::NotANumber) => Err(OptionError::NotValid { words: &[] }),
                    other => other.map(Canonical::Number),
                },
            },
            Kind::Text { max_len } if text.len() > max_len => Err(OptionError::TooLong { max_len }),
            Kind::Text { .. } | Kind::Dependency => Ok(Canonical::Text(text.to_owned())),
        }
    }
}

fn ranged(text: &str, unit: Unit, min: u64, max: u64) -> Result<u64, OptionError> {
    let value = number(text, unit)?;
    if value < min {
        Err(OptionError::TooSmall)
    } else if value > max {
        Err(OptionError::TooBig)
    } else {
        Ok(value)
    }
}

/// A number in the base unit: digits and at most one suffix; conversion to a larger unit rounds up
/// (spec/drbd-conf.md §2).
pub(crate) fn number(text: &str, unit: Unit) -> Result<u64, OptionError> {
    // The reference reads a negative number as an enormous one.
    let (negative, digits) = match text.strip_prefix('-') {
        Some(digits) => (true, digits),
        None => (false, text),
    };
    let (digits, suffix) = match digits.as_bytes() {
        [digits @ .., b'K' | b'k'] => (digits, Some(1 << 10)),
        [digits @ .., b'M' | b'm'] => (digits, Some(1 << 20)),
        [digits @ .., b'G' | b'g'] => (digits, Some(1 << 30)),
        [digits @ .., b's'] => (digits, Some(512)),
        digits => (digits, None),
    };
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return Err(OptionError::NotANumber);
    }
    let next = |value: u64, digit: &u8| value.checked_mul(10)?.checked_add(u64::from(digit - b'0'));
    let value = digits.iter().try_fold(0, next).ok_or(OptionError::TooBig)?;
    if negative && value > 0 {
        return Err(OptionError::TooBig);
    }
    match suffix {
        None => Ok(value),
        Some(factor) => {
            value.checked_mul(factor).map(|bytes| bytes.div_ceil(unit.bytes())).ok_or(OptionError::TooBig)
        }
    }
}

/// An option that was set.
#[derive(Clone, PartialEq, Eq)]
pub struct SetOption {
    /// Which option.
    pub spec: &'static OptionSpec,
    value: SmolStr,
    /// Copied from a wider level.
    pub inherited: bool,
}

impl SetOption {
    /// Sets `spec` to `value` (as written).
    #[must_use]
    pub fn new(spec: &'static OptionSpec, value: impl Into<SmolStr>) -> Self {
        Self { spec, value: value.into(), inherited: false }
    }

    /// Name of the option.
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.spec.name
    }

    /// The value as written: what commands are given.
    #[must_use]
    pub fn value(&self) -> &str {
        &self.value
    }

    /// The value in the base unit or standard spelling.
    ///
    /// # Errors
    /// Why the value is refused; values out of a loaded configuration were checked already.
    pub fn canonical(&self) -> Result<Canonical, OptionError> {
        self.spec.validate(&self.value)
    }

    /// The value for messages.
    pub(crate) fn shown(&self) -> Shown {
        Shown::new(&self.value, self.spec.is_secret())
    }
}

impl fmt::Debug for SetOption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = if self.spec.is_secret() { "(hidden)" } else { &self.value };
        write!(f, "{}={value}", self.name())
    }
}

/// Options that were set, in order. A later setting of the same option wins. Copies share what they hold until one is
/// changed: most lists are taken over as they are by many volumes and connections.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OptionList(
    /// Never an empty one.
    Option<Arc<Vec<SetOption>>>,
);

impl OptionList {
    fn of(settings: Vec<SetOption>) -> Self {
        Self((!settings.is_empty()).then(|| Arc::new(settings)))
    }

    fn settings(&self) -> &[SetOption] {
        self.0.as_deref().map_or(&[], Vec::as_slice)
    }

    /// The settings in order.
    pub fn iter(&self) -> std::slice::Iter<'_, SetOption> {
        self.settings().iter()
    }

    /// Whether nothing is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// How many settings there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.settings().len()
    }

    /// The setting of an option.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&SetOption> {
        self.iter().rev().find(|option| option.name() == name)
    }

    /// The value of an option as written.
    #[must_use]
    pub fn value(&self, name: &str) -> Option<&str> {
        self.get(name).map(SetOption::value)
    }

    /// Adds a setting at the end.
    pub fn push(&mut self, option: SetOption) {
        self.extend(std::iter::once(option));
    }

    /// Adds settings at the end.
    pub(crate) fn extend(&mut self, options: impl ExactSizeIterator<Item = SetOption>) {
        if options.len() > 0 {
            let settings = Arc::make_mut(self.0.get_or_insert_default());
            if settings.is_empty() {
                // Most lists are written once, and there are many.
                settings.reserve_exact(options.len());
            }
            settings.extend(options);
        }
    }

    pub(crate) fn push_front(&mut self, option: SetOption) {
        Arc::make_mut(self.0.get_or_insert_default()).insert(0, option);
    }

    /// Without an option.
    pub fn remove(&mut self, name: &str) {
        if self.get(name).is_some() {
            *self = Self::of(self.iter().filter(|option| option.name() != name).cloned().collect());
        }
    }

    /// The last setting of each option as a narrower level takes it over: each in front of those before it.
    pub(crate) fn as_inherited(&self) -> Self {
        if self.is_empty() {
            return Self::default();
        }
        let mut settings = Vec::with_capacity(self.len());
        settings.extend(self.last_settings().map(|option| SetOption { inherited: true, ..option.clone() }));
        settings.reverse();
        Self::of(settings)
    }

    /// Keeps the last setting of each option only.
    #[must_use]
    pub fn deduplicated(&self) -> Self {
        Self::of(self.last_settings().cloned().collect())
    }

    /// The last setting of each option, in order.
    pub(crate) fn last_settings(&self) -> impl Iterator<Item = &SetOption> {
        let settings = self.settings();
        settings
            .iter()
            .enumerate()
            .filter(|(index, option)| {
                let mut later = settings.iter().skip(index + 1);
                !later.any(|later| later.spec.class == option.spec.class && later.name() == option.name())
            })
            .map(|(_, option)| option)
    }
}

impl<'a> IntoIterator for &'a OptionList {
    type Item = &'a SetOption;
    type IntoIter = std::slice::Iter<'a, SetOption>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_option_says_what_it_is_for() {
        for spec in table() {
            assert!(spec.about.ends_with('.'), "{}", spec.name);
        }
    }

    #[test]
    fn numbers_and_units() {
        let rate = find("disk", "resync-rate").unwrap();
        assert_eq!(rate.validate("100"), Ok(Canonical::Number(100)));
        assert_eq!(rate.validate("20M"), Ok(Canonical::Number(20 << 10)));
        assert_eq!(rate.validate("1s"), Ok(Canonical::Number(1)), "rounds up");
        assert_eq!(rate.validate("0"), Err(OptionError::TooSmall));
        assert_eq!(rate.validate("99999999999999999999"), Err(OptionError::TooBig));
        assert_eq!(rate.validate("10q"), Err(OptionError::NotANumber));
        assert_eq!(find("disk", "size").unwrap().validate("2G"), Ok(Canonical::Number(4 << 20)));
        assert_eq!(find("net", "max-epoch-size").unwrap().validate("2K"), Ok(Canonical::Number(2048)));
        assert_eq!(find("startup", "wfc-timeout").unwrap().validate("-1"), Err(OptionError::TooBig));
        assert_eq!(find("options", "quorum").unwrap().validate("majority"), Ok(Canonical::Word("majority")));
        assert_eq!(find("options", "quorum").unwrap().validate("33"), Err(OptionError::TooBig));
        assert_eq!(find("net", "protocol").unwrap().validate("c"), Ok(Canonical::Word("C")));
    }

    #[test]
    fn options_of_a_class_stand_together() {
        assert!(table().is_sorted_by_key(|spec| spec.class));
        assert_eq!(
            of(Class::Net).len() + of(Class::Attach).len(),
            of(Class::Device)
                .next()
                .map_or(0, |spec| { table().iter().position(|other| std::ptr::eq(other, spec)).unwrap() })
        );
    }

    #[test]
    fn defaults_are_valid_and_names_unique() {
        for (index, spec) in table().iter().enumerate() {
            let default = spec.default().to_string();
            if !matches!(spec.name, "discard-granularity" | "minor-count") {
                assert!(spec.validate(&default).is_ok(), "{} {default}", spec.name);
            }
            let twin = table().iter().skip(index + 1).any(|o| o.class == spec.class && o.name == spec.name);
            assert!(!twin, "{}", spec.name);
        }
    }

    #[test]
    fn suggestions() {
        assert_eq!(nearest("resync-rat").map(|spec| spec.name), Some("resync-rate"));
        assert_eq!(nearest("allow-two-primarys").map(|spec| spec.name), Some("allow-two-primaries"));
        assert_eq!(nearest("xyzzy"), None);
    }

    #[test]
    fn secrets_stay_out_of_debug() {
        let option = SetOption::new(find("net", "shared-secret").unwrap(), "hunter2");
        assert!(!format!("{option:?}").contains("hunter2"));
    }
}
