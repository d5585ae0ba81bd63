//! The options of `drbdsetup` that have a letter. They are those of drbd-utils 9.22, and `-f` of `primary`.

use crate::args::{Accepts, ArgError, Takes};

/// Letters and what they stand for, by the beginning of the command's name.
const LETTERS: &[(&str, &[(char, &str)])] = &[
    ("status", &[('v', "verbose"), ('s', "statistics"), ('c', "color"), ('j', "json")]),
    ("show", &[('D', "show-defaults"), ('j', "json")]),
    (
        "events2",
        &[
            ('T', "timestamps"),
            ('s', "statistics"),
            ('n', "now"),
            ('p', "poll"),
            ('f', "full"),
            ('c', "color"),
            ('i', "diff"),
        ],
    ),
    (
        "wait-",
        &[
            ('t', "wfc-timeout"),
            ('d', "degr-wfc-timeout"),
            ('o', "outdated-wfc-timeout"),
            ('w', "wait-after-sb"),
        ],
    ),
    ("primary", &[('f', "force")]),
];

/// The letters of a command. `show-gi` is not `show`.
fn letters(verb: &str) -> &'static [(char, &'static str)] {
    let is_meant = |of: &str| verb == of || (of.ends_with('-') && verb.starts_with(of));
    LETTERS.iter().find(|(of, _)| is_meant(of)).map_or(&[], |(_, letters)| letters)
}

/// The letter of an option.
pub fn of(verb: &str, option: &str) -> Option<char> {
    letters(verb).iter().find(|(_, name)| *name == option).map(|(letter, _)| *letter)
}

/// Writes letters out: `-vv` is twice `--verbose`. What follows a letter that takes a value is the value. Values of other
/// options may begin with a dash.
pub fn written_out(verb: &str, accepts: &Accepts, args: &[String]) -> Result<Vec<String>, ArgError> {
    let mut out = Vec::with_capacity(args.len());
    let mut rest = args.iter();
    while let Some(arg) = rest.next() {
        match arg.strip_prefix('-') {
            None | Some("") => out.push(arg.clone()),
            Some("-") => {
                out.push(arg.clone());
                out.extend(rest.by_ref().cloned());
            }
            Some(letters) => match letters.strip_prefix('-') {
                Some(long) => {
                    out.push(arg.clone());
                    let takes_next = accepts.full_name(long).is_ok_and(|name| accepts.needs_value(name));
                    if takes_next {
                        out.extend(rest.next().cloned());
                    }
                }
                None => cluster(verb, accepts, letters, &mut out)?,
            },
        }
    }
    Ok(out)
}

fn cluster(verb: &str, accepts: &Accepts, mut letters: &str, out: &mut Vec<String>) -> Result<(), ArgError> {
    while let Some(letter) = letters.chars().next() {
        let known = self::letters(verb).iter().find(|(known, _)| *known == letter);
        let (_, option) =
            known.ok_or_else(|| ArgError::UnrecognizedLetter { letter, verb: verb.to_owned() })?;
        letters = &letters[letter.len_utf8()..];
        let is_switch = accepts.flags.contains(&(option, Takes::Switch));
        if !is_switch && !letters.is_empty() {
            out.push(format!("--{option}={}", letters.trim_start_matches('=')));
            return Ok(());
        }
        out.push(format!("--{option}"));
    }
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::VERBS;
    use super::*;

    fn long(verb: &str, args: &[&str]) -> Result<Vec<String>, ArgError> {
        let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
        let accepts = &VERBS.iter().find(|known| known.name == verb).unwrap().accepts;
        written_out(verb, accepts, &args)
    }

    #[test]
    fn letters_stand_for_options() {
        assert_eq!(
            long("status", &["-vvs", "r0", "-cnever"]).unwrap(),
            ["--verbose", "--verbose", "--statistics", "r0", "--color=never"]
        );
        assert_eq!(long("events2", &["-nTi", "all"]).unwrap(), ["--now", "--timestamps", "--diff", "all"]);
        let wait = "wait-connect-resource";
        assert_eq!(
            long(wait, &["-t", "3", "r0", "-w"]).unwrap(),
            ["--wfc-timeout", "3", "r0", "--wait-after-sb"]
        );
        assert_eq!(long(wait, &["-t3", "--", "-t"]).unwrap(), ["--wfc-timeout=3", "--", "-t"]);
    }

    #[test]
    fn a_letter_that_a_command_lacks_is_refused_and_a_value_is_none() {
        for verb in VERBS {
            assert!(long(verb.name, &["-Z"]).unwrap_err().to_string().contains("'-Z'"), "{}", verb.name);
        }
        for args in [["--shared-secret", "-x"], ["--shared-secret=-x", "-"]] {
            assert_eq!(long("net-options", &args).unwrap(), args);
        }
        assert!(long("show-gi", &["-D"]).is_err());
    }

    #[test]
    fn every_letter_stands_for_an_option_of_its_command() {
        for (of, letters) in LETTERS {
            let verbs: Vec<_> = VERBS.iter().filter(|verb| verb.name.starts_with(of)).collect();
            let known = |verb: &&super::super::Verb| {
                letters.iter().all(|(_, name)| verb.accepts.names().any(|n| n == *name))
            };
            assert!(verbs.iter().any(known), "{of}");
        }
    }
}
