//! `proxy-up`, `proxy-down` and the proxy part of `adjust`: lines of `drbd-proxy-ctl` (`spec/cli.md` §6).

use palisade_conf::model::ProxyOptions;
use palisade_conf::options::{Canonical, SetOption};
use palisade_conf::{Address, Config, MemorySource, ProxyView, hostnames_equal};
use palisade_ui::Failure;

use super::EXIT_INVALID;
use super::bring_up::chain;
use super::exec::{Exec, Invocation};
use super::loaded_config::LoadedConfig;
use super::objects::{Object, no_resources, take_apart, unknown};
use super::request::Request;

pub type ProxyFn = fn(&ProxyView) -> Vec<Invocation>;

/// Runs lines about every proxied connection the objects name.
pub fn run(
    lines: ProxyFn,
    loaded: &LoadedConfig,
    exec: &Exec<'_>,
    request: &Request,
) -> Result<i32, Failure> {
    let mut code = 0;
    for object in &request.objects {
        let proxies = if object == "all" { all(loaded) } else { named(loaded, object) };
        match proxies {
            Err(failure) => code = code.max(failure.report()),
            Ok(proxies) => {
                for proxy in &proxies {
                    code = code.max(chain(&proxy.resource, &lines(proxy), exec));
                }
            }
        }
    }
    Ok(code)
}

fn proxies_of(loaded: &LoadedConfig, resource: &palisade_conf::Resource) -> Result<Vec<ProxyView>, Failure> {
    resource.proxies(&loaded.host).map_err(|e| Failure::new(i32::from(e.exit_code()), e.to_string()))
}

fn all(loaded: &LoadedConfig) -> Result<Vec<ProxyView>, Failure> {
    let mut found = Vec::new();
    for resource in loaded.config.resources() {
        found.extend(proxies_of(loaded, resource)?);
    }
    if found.is_empty() { Err(no_resources(loaded, false)) } else { Ok(found) }
}

fn named(loaded: &LoadedConfig, text: &str) -> Result<Vec<ProxyView>, Failure> {
    let Object { resource: name, peer, .. } = take_apart(text)?;
    let Some(resource) = loaded.config.resource(name) else {
        return Err(unknown(loaded, text));
    };
    let host = &loaded.host.name;
    let invalid = |text: String| Failure::new(EXIT_INVALID, text);
    let mut found = proxies_of(loaded, resource)?;
    if found.is_empty() {
        return Err(invalid(if resource.has_proxies() {
            format!("The proxy config in resource {name} is not for {host}.")
        } else {
            format!("There is no proxy config for the peer in resource {name}.")
        }));
    }
    if let Some(peer) = peer {
        found.retain(|proxy| proxy.peer_names.iter().any(|name| hostnames_equal(name, peer)));
        if found.is_empty() {
            return Err(invalid(format!(
                "In resource '{name}', no proxy config for connection from '{host}' to '{peer}'."
            )));
        }
    }
    Ok(found)
}

fn ctl<S: Into<String>>(commands: impl IntoIterator<Item = S>) -> Invocation {
    Invocation::proxy_ctl(commands.into_iter().flat_map(|command| ["-c".to_owned(), command.into()]))
}

pub fn up(proxy: &ProxyView) -> Vec<Invocation> {
    let short = |address: &Address| {
        let text = address.to_string();
        text.split_once(':').map_or_else(|| text.clone(), |(_, rest)| rest.to_owned())
    };
    let addresses = [&proxy.own_inside, &proxy.peer_outside, &proxy.own_outside, &proxy.own].map(short);
    let mut add = format!("add connection {} {}", proxy.name, addresses.join(" "));
    let mut settings = Vec::new();
    for option in &proxy.options.options {
        add.push_str(&format!(" --{}={}", option.name(), option.value()));
        settings.push(format!("set {} {} {}", option.name(), proxy.name, option.value()));
    }
    let plugins = &proxy.options.plugins;
    let plugin = |index: usize, text: &str| format!("set plugin {} {index} {text}", proxy.name);
    settings.extend(plugins.iter().enumerate().map(|(index, text)| plugin(index, text)));
    if !plugins.is_empty() {
        settings.push(plugin(plugins.len(), "END"));
    }
    let mut lines = vec![ctl([add])];
    if !settings.is_empty() {
        lines.push(ctl(settings));
    }
    lines
}

pub fn down(proxy: &ProxyView) -> Vec<Invocation> {
    vec![ctl([format!("del connection {}", proxy.name)])]
}

/// The lines that bring a proxy to what is configured: everything if it does not know the connection, and otherwise what
/// differs (`spec/cli.md` §5).
pub fn adjust(proxy: &ProxyView, exec: &Exec<'_>) -> Result<Vec<Invocation>, Failure> {
    let settings = match std::env::var_os("FAKE_DRBD_PROXY_CTL") {
        Some(file) => std::fs::read_to_string(&file).map_err(|e| {
            Failure::new(EXIT_INVALID, format!("Cannot read {}: {e}.", std::path::Path::new(&file).display()))
        })?,
        None => exec.output(&ctl([format!("show proxy-settings {}", proxy.name)])).unwrap_or_default(),
    };
    if settings.trim().is_empty() {
        return Ok(up(proxy));
    }
    let running = read(&settings).map_err(|e| {
        let text = format!("Cannot parse the settings that the proxy reports for {}: {e}", proxy.name);
        Failure::new(EXIT_INVALID, text)
    })?;
    Ok(differences(proxy, &running))
}

/// What `show proxy-settings` prints is a section of `drbd.conf`.
fn read(settings: &str) -> Result<ProxyOptions, palisade_conf::Error> {
    let name = "drbd-proxy-ctl";
    let source = MemorySource::new().with(name, format!("common {{ {settings} }}"));
    let config = Config::load(name, &source)?;
    Ok(config.common.map_or_default(|common| common.body.proxy.clone()))
}

fn differences(proxy: &ProxyView, running: &ProxyOptions) -> Vec<Invocation> {
    let (wanted, name) = (&proxy.options, &proxy.name);
    let is_gone = |option: &SetOption| wanted.options.get(option.name()).is_none();
    let of = |options: &ProxyOptions| options.options.get("memlimit").and_then(number);
    let other_memory = match (of(wanted), of(running)) {
        (Some(wanted), Some(running)) => wanted.abs_diff(running) > wanted / 50,
        (wanted, _) => wanted.is_some(),
    };
    // No proxy takes every limit while it is in use, and none takes an option back.
    if other_memory || running.options.iter().any(is_gone) {
        return down(proxy).into_iter().chain(up(proxy)).collect();
    }
    let differs = |option: &&SetOption| {
        option.name() != "memlimit" && running.options.get(option.name()).and_then(number) != number(option)
    };
    let mut settings: Vec<String> = wanted
        .options
        .iter()
        .filter(differs)
        .map(|option| format!("set {} {name} {}", option.name(), option.value()))
        .collect();
    for (index, plugin) in wanted.plugins.iter().enumerate() {
        if running.plugins.get(index) != Some(plugin) {
            settings.push(format!("set plugin {name} {index} {plugin}"));
        }
    }
    if running.plugins.len() > wanted.plugins.len() {
        settings.push(format!("set plugin {name} {} end", wanted.plugins.len()));
    }
    if settings.is_empty() { Vec::new() } else { vec![ctl(settings)] }
}

fn number(option: &SetOption) -> Option<u64> {
    match option.canonical() {
        Ok(Canonical::Number(number)) => Some(number),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use palisade_conf::HostIdentity;

    const ADD: &str =
        "add connection wan-beta-alpha 127.0.0.1:7871 203.0.113.71:7872 203.0.113.70:7872 127.0.0.1:7870";

    /// Commands that lead from a running connection to a configured one.
    fn commands(wanted: &str, running: &str) -> Vec<String> {
        let host = |name: &str, id: u32| {
            format!(
                "on {name} {{ node-id {id}; address 127.0.0.1:7870;
                 proxy on {name} {{ inside 127.0.0.1:7871; outside 203.0.113.7{id}:7872; }} }}"
            )
        };
        let text = format!(
            "global {{ disable-ip-verification; }} resource wan {{ device minor 70; disk /dev/vg/wan; meta-disk internal;
             proxy {{ {wanted} }} {} {} }}",
            host("alpha", 0),
            host("beta", 1)
        );
        let config = Config::load("drbd.conf", &MemorySource::new().with("drbd.conf", text)).unwrap();
        let proxies = config.resource("wan").unwrap().proxies(&HostIdentity::from("alpha")).unwrap();
        let running = read(&format!("proxy {{ {running} }}")).unwrap();
        let lines = differences(&proxies[0], &running);
        lines.into_iter().flat_map(|line| line.args).filter(|word| word != "-c").collect()
    }

    #[test]
    fn only_what_differs_is_set() {
        let none: [&str; 0] = [];
        assert_eq!(commands("memlimit 200M; plugin { lz4; }", "memlimit 201M; plugin { lz4; }"), none);
        assert_eq!(
            commands("bwlimit 2M; plugin { zstd level 3; }", "plugin { lz4; zlib; }"),
            [
                "set bwlimit wan-beta-alpha 2M",
                "set plugin wan-beta-alpha 0 zstd level 3",
                "set plugin wan-beta-alpha 1 end"
            ]
        );
    }

    #[test]
    fn another_limit_of_memory_needs_a_new_connection() {
        let anew = [
            "del connection wan-beta-alpha",
            &format!("{ADD} --memlimit=200M"),
            "set memlimit wan-beta-alpha 200M",
        ];
        assert_eq!(commands("memlimit 200M;", "memlimit 100M;"), anew);
        // An option that is in the file no longer has its default again.
        assert_eq!(commands("", "memlimit 100M;"), ["del connection wan-beta-alpha", ADD]);
    }

    #[test]
    fn what_is_no_section_is_an_error() {
        assert!(read("proxy { memlimit much; }").is_err());
        assert!(read("licence expired").is_err());
    }
}
