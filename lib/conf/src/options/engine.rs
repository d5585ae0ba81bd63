//! What the bundled engine does with each option. It acts on most. Some it does without: then it says so, and the resource
//! runs all the same. One it refuses, because without it data would travel in another way than the administrator asked
//! for. The engine, `drbdadm adjust`, `drbdsetup xml-help` and `lint` ask here.

use super::{Canonical, Class, OptionList, OptionSpec};

/// What the bundled engine does with the values of an option.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Support {
    /// It, or a tool, does what each of them says.
    Full,
    /// It takes these besides the default. It refuses others, because data would travel in another way.
    Only(&'static [&'static str]),
    /// It goes on as with the default. Only speed and limits depend on that.
    Without {
        /// What happens instead.
        then: &'static str,
        /// Values that it follows all the same.
        but: &'static [&'static str],
    },
}

/// Net options that belong to `new-peer`. `drbdadm` does not pass them to `net-options`, and `--set-defaults` leaves them alone.
pub const NET_FIXED: &[&str] = &["transport", "load-balance-paths"];

/// Whether setting an option to its default differs from leaving it out.
#[must_use]
pub fn default_is_a_choice(option: &str) -> bool {
    ["c-max-rate", "c-min-rate", "resync-without-replication"].contains(&option)
}

/// Algorithms of `cram-hmac-alg`.
pub const HMACS: &[&str] = &["sha256", "sha512", "sha1", "md5"];

/// Algorithms of the other options with a digest.
pub const DIGESTS: &[&str] = &["crc32c", "sha256", "sha384", "sha512", "sha224", "sha1", "md5", "crct10dif"];

/// Options that name an algorithm, what the engine knows for them, and what becomes of one that it does not have.
const ALGORITHMS: &[(&str, &[&str], &str)] = &[
    ("cram-hmac-alg", HMACS, "it will not connect to the peer"),
    ("data-integrity-alg", DIGESTS, "packets are sent without a digest"),
    ("csums-alg", DIGESTS, "resync transfers full blocks"),
    ("verify-alg", DIGESTS, "online verify is unavailable"),
];

/// Whether one of some algorithms is meant. The kernel names an implementation by the algorithm, a dash and a word:
/// `sha256-generic`.
fn is_one_of(known: &[&str], name: &str) -> bool {
    known.contains(&name) || name.split_once('-').is_some_and(|(algorithm, _)| known.contains(&algorithm))
}

/// What the bundled engine does without, among the values that `value` gives for options of a class. A resource comes up all
/// the same.
pub fn done_without<'a>(class: Class, value: impl Fn(&str) -> Option<&'a str>) -> Vec<Setting> {
    let value = |option: &str| value(option).filter(|value| !value.is_empty());
    let algorithms = ALGORITHMS.iter().filter(|_| class == Class::Net).filter_map(|(option, known, then)| {
        let name = value(option).filter(|name| !is_one_of(known, name))?;
        let known = known.join(", ");
        let why = format!(
            "This engine does not support algorithm '{name}' for option '{option}', so {then}; supported: {known}."
        );
        Some(Setting { option, why })
    });
    let others = super::of(class).filter_map(|spec| {
        let Support::Without { then, .. } = spec.support else { return None };
        let (option, value) = (spec.name, value(spec.name)?);
        let why = format!("This engine does not support option '{option}' with value '{value}', so {then}.");
        spec.has_no_effect(value).then_some(Setting { option, why })
    });
    let one_path = class == Class::Net && says_yes("load-balance-paths", value) && !balances(value);
    let one_path = one_path.then(|| Setting { option: "load-balance-paths", why: ONE_PATH.to_owned() });
    algorithms.chain(others).chain(one_path).collect()
}

const ONE_PATH: &str = "'transport tcp' uses one path at a time, even with 'load-balance-paths'; \
                        remove 'transport' to use all paths.";

fn says_yes<'a>(option: &str, value: impl Fn(&str) -> Option<&'a str>) -> bool {
    let given = super::find_in(Class::Net, option).and_then(|spec| spec.validate(value(option)?).ok());
    given == Some(Canonical::Bool(true))
}

/// Whether all paths of a connection with these net options carry it at the same time. `transport tcp` never does that.
pub fn balances<'a>(value: impl Fn(&str) -> Option<&'a str>) -> bool {
    says_yes("load-balance-paths", &value) && value("transport") != Some("tcp")
}

/// Why these net options together are refused: no transport can do both.
pub fn contradiction<'a>(value: impl Fn(&str) -> Option<&'a str>) -> Option<Setting> {
    let is_bare = balances(&value) || value("transport") == Some("lb-tcp");
    (says_yes("tls", &value) && is_bare).then(|| {
        let why = "'tls yes' cannot be combined with 'load-balance-paths yes' or 'transport lb-tcp', which do not \
                   support encryption; remove one of the options.";
        Setting { option: "tls", why: why.to_owned() }
    })
}

impl OptionSpec {
    fn is_done_without(&self) -> bool {
        matches!(self.support, Support::Without { .. })
    }

    /// The values besides the default on which the engine acts although it does not know them all.
    fn used_values(&self) -> &'static [&'static str] {
        match self.support {
            Support::Full => &[],
            Support::Only(values) | Support::Without { but: values, .. } => values,
        }
    }

    /// Whether the bundled engine does what a valid value says.
    fn is_followed(&self, value: &str) -> bool {
        let some = |given: &Canonical| {
            *given == self.default() || self.used_values().contains(&given.to_string().as_str())
        };
        self.support == Support::Full || self.validate(value).is_ok_and(|given| some(&given))
    }

    /// Whether the bundled engine takes a valid value and goes on as if it was the default.
    #[must_use]
    pub fn has_no_effect(&self, value: &str) -> bool {
        self.is_done_without() && !self.is_followed(value)
    }

    /// Whether two valid values are the same to the bundled engine. `transport` and `load-balance-paths` decide together how
    /// many paths are used: that is for [`balances`] to compare.
    #[must_use]
    pub fn means_the_same(&self, one: &str, other: &str) -> bool {
        let is_default = |value| match self.name {
            "transport" => matches!(value, "tcp" | "lb-tcp"),
            "load-balance-paths" => true,
            _ => self.has_no_effect(value),
        };
        let value = |value| if is_default(value) { Ok(self.default()) } else { self.validate(value) };
        value(one) == value(other)
    }

    /// Whether it matters to the bundled engine how the option is set.
    #[must_use]
    pub fn matters(&self) -> bool {
        !self.is_done_without() || !self.used_values().is_empty()
    }

    /// Why the bundled engine refuses this value, and what to do; `None` if it takes it. Values that are not valid at all are
    /// [`OptionSpec::validate`]'s business.
    #[must_use]
    pub fn unsupported(&self, value: &str) -> Option<String> {
        if self.is_followed(value) || self.is_done_without() || self.validate(value).is_err() {
            return None;
        }
        let default = self.default().to_string();
        let instead =
            if default.is_empty() { "remove it".to_owned() } else { format!("set it to '{default}'") };
        Some(format!(
            "This engine does not support option '{}' with value '{value}'; {instead}, or switch the resource to \
             kernel DRBD in palisade.toml.",
            self.name
        ))
    }
}

/// A setting that the bundled engine does not follow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setting {
    /// The option.
    pub option: &'static str,
    /// Why, and what follows: a sentence.
    pub why: String,
}

/// Everything in a list of valid settings that the bundled engine refuses.
#[must_use]
pub fn refused(list: &OptionList) -> Vec<Setting> {
    let value = |name: &str| list.value(name).filter(|value| !value.is_empty());
    let mut found: Vec<Setting> = list
        .last_settings()
        .filter_map(|set| Some(Setting { option: set.name(), why: set.spec.unsupported(set.value())? }))
        .collect();
    if value("cram-hmac-alg").is_some() && value("shared-secret").is_none() {
        let why = "'cram-hmac-alg' is set without 'shared-secret'; set both or neither.".to_owned();
        found.push(Setting { option: "cram-hmac-alg", why });
    }
    found.extend(contradiction(|option| list.value(option)));
    found
}

/// As [`refused`] for the options of a connection, and an algorithm without which nobody proves who he is: why the bundled
/// engine does not connect to the peer.
#[must_use]
pub fn keeps_apart(net: &OptionList) -> Vec<Setting> {
    let unproven = done_without(Class::Net, |option| net.value(option));
    refused(net).into_iter().chain(unproven.into_iter().filter(|set| set.option == "cram-hmac-alg")).collect()
}

#[cfg(test)]
mod tests {
    use super::super::{SetOption, find_in};
    use super::*;

    #[test]
    fn only_what_would_change_the_way_of_the_data_is_refused() {
        let refused = super::super::table().iter().filter(|spec| matches!(spec.support, Support::Only(_)));
        assert_eq!(refused.map(|spec| spec.name).collect::<Vec<_>>(), ["transport"]);
    }

    #[test]
    fn what_it_does_without_is_told_and_means_the_default() {
        let told = |class, option: &str, value: &'static str| {
            done_without(class, |asked| (asked == option).then_some(value))
        };
        for (class, option, value) in [
            (Class::Net, "rdma-ctrl-sndbuf-size", "4K"),
            (Class::Attach, "disk-barrier", "yes"),
            (Class::Device, "block-size", "1000"),
        ] {
            let spec = find_in(class, option).unwrap();
            assert!(matches!(&told(class, option, value)[..], [one] if one.why.contains(option)), "{option}");
            assert_eq!(spec.unsupported(value), None, "{option}");
            assert!(spec.means_the_same(value, &spec.default().to_string()), "{option}");
        }
        for (class, option, value) in [
            (Class::Device, "block-size", "4K"),
            (Class::Device, "discard-granularity", "64K"),
            (Class::Resource, "max-io-depth", "4"),
            (Class::Net, "transport", "tcp"),
        ] {
            assert_eq!(told(class, option, value), [], "{option}");
        }
        let transport = find_in(Class::Net, "transport").unwrap();
        assert!(transport.means_the_same("tcp", "") && !transport.means_the_same("rdma", ""));
        assert_eq!(transport.unsupported("lb-tcp"), None);
    }

    #[test]
    fn transport_and_load_balance_paths_say_together_how_many_paths_are_used() {
        for (transport, paths, balanced, told) in [
            (None, None, false, 0),
            (None, Some("yes"), true, 0),
            (Some(""), Some("yes"), true, 0),
            (Some("lb-tcp"), Some("yes"), true, 0),
            (Some("lb-tcp"), None, false, 0),
            (Some("tcp"), Some("yes"), false, 1),
            (Some("tcp"), Some("no"), false, 0),
        ] {
            let value = |option: &str| match option {
                "transport" => transport,
                "load-balance-paths" => paths,
                _ => None,
            };
            assert_eq!(balances(value), balanced, "{transport:?} {paths:?}");
            let without = done_without(Class::Net, value);
            assert_eq!(without.len(), told, "{without:?}");
            assert!(
                without.iter().all(|set| set.option == "load-balance-paths" && set.why.contains("transport"))
            );
            // The other transports have no encryption.
            let encrypted = |option: &str| if option == "tls" { Some("yes") } else { value(option) };
            let refused = contradiction(encrypted);
            assert_eq!(refused.is_some(), balanced || transport == Some("lb-tcp"), "{transport:?} {paths:?}");
            assert_eq!(contradiction(value), None);
        }
    }

    #[test]
    fn all_that_is_refused_is_told_at_once() {
        let mut list = OptionList::default();
        for (name, value) in [
            ("protocol", "C"),
            ("transport", "rdma"),
            ("load-balance-paths", "yes"),
            ("tls", "yes"),
            ("congestion-fill", "0"),
            ("verify-alg", "rot13"),
            ("cram-hmac-alg", "sha1"),
        ] {
            list.push(SetOption::new(find_in(Class::Net, name).unwrap(), value));
        }
        let found = refused(&list);
        let names: Vec<&str> = found.iter().map(|refused| refused.option).collect();
        assert_eq!(names, ["transport", "cram-hmac-alg", "tls"]);
        assert!(found.iter().all(|refused| refused.why.contains(refused.option)), "{found:?}");
    }

    #[test]
    fn an_algorithm_is_meant_by_its_implementations_too() {
        let lacks = |option: &str, name: &'static str| {
            let found = done_without(Class::Net, |asked| (asked == option).then_some(name));
            assert!(found.iter().all(|lacking| lacking.why.contains(name)), "{found:?}");
            !found.is_empty()
        };
        for name in ["", "sha256", "sha256-generic", "crc32c-intel", "crct10dif", "crct10dif-pclmul"] {
            assert!(!lacks("verify-alg", name), "{name}");
        }
        assert!(!lacks("cram-hmac-alg", "sha1-ni"));
        for (option, ..) in ALGORITHMS {
            assert!(lacks(option, "rot13") && lacks(option, "rot13-generic") && lacks(option, "sha3-256"));
        }
    }
}
