//! Which devices LVM looks at, out of its configuration: `use_devicesfile`, `global_filter` and `filter`.
//! Patterns that are more than anchors and literal text are not judged.

use std::path::Path;

/// Where LVM has its configuration.
pub const FOLDER: &str = "/etc/lvm";

/// What decides.
pub struct Lvm {
    /// Names of the devices file, where it is in use.
    devices: Option<Vec<String>>,
    filter: Vec<String>,
}

impl Lvm {
    /// None where LVM is not set up.
    pub fn load(folder: &str) -> Option<Self> {
        let folder = Path::new(folder);
        let mut text = std::fs::read_to_string(folder.join("lvm.conf")).ok()?;
        text.push('\n');
        text.push_str(&std::fs::read_to_string(folder.join("lvmlocal.conf")).unwrap_or_default());
        let devices = std::fs::read_to_string(folder.join("devices/system.devices")).ok();
        Some(Self::new(&text, devices.as_deref()))
    }

    fn new(text: &str, devices: Option<&str>) -> Self {
        let text: String = text
            .lines()
            .map(|line| line.split('#').next().unwrap_or_default())
            .collect::<Vec<_>>()
            .join("\n");
        let off = setting(&text, "use_devicesfile").is_some_and(|value| value.trim_start().starts_with('0'));
        let names = devices.filter(|_| !off).map(|devices| {
            let words = devices.split_whitespace();
            words.filter_map(|word| word.strip_prefix("DEVNAME=").map(str::to_owned)).collect()
        });
        let filter = setting(&text, "global_filter").or_else(|| setting(&text, "filter")).unwrap_or_default();
        let filter = filter.split('"').skip(1).step_by(2).map(str::to_owned).collect();
        Self { devices: names, filter }
    }

    /// None if the filter cannot be judged.
    pub fn scans(&self, device: &str) -> Option<bool> {
        if let Some(devices) = &self.devices {
            return Some(devices.iter().any(|name| name == device));
        }
        for pattern in &self.filter {
            let mut chars = pattern.chars();
            let (verdict, delimiter) = (chars.next()?, chars.next()?);
            let body = chars.as_str().split(delimiter).next()?;
            if matches(body, device)? {
                return Some(verdict == 'a');
            }
        }
        Some(true)
    }
}

/// The value of the last setting of a name: the rest of the line, or up to the end of the list.
fn setting(text: &str, name: &str) -> Option<String> {
    let mut found = None;
    for (at, _) in text.match_indices(name) {
        let (before, after) = (text.get(..at)?, text.get(at + name.len()..)?);
        if before.ends_with(|c: char| c.is_alphanumeric() || c == '_') {
            continue;
        }
        if let Some(value) = after.trim_start().strip_prefix('=') {
            let end = if value.trim_start().starts_with('[') { ']' } else { '\n' };
            found = Some(value.split(end).next().unwrap_or_default().to_owned());
        }
    }
    found
}

/// Whether a pattern of literal text, anchors, `.` and `.*` matches; none for others.
fn matches(pattern: &str, device: &str) -> Option<bool> {
    let (start, pattern) = pattern.strip_prefix('^').map_or((false, pattern), |rest| (true, rest));
    let (end, pattern) = pattern.strip_suffix('$').map_or((false, pattern), |rest| (true, rest));
    let parts: Vec<&str> = pattern.split(".*").collect();
    if parts.iter().any(|part| part.contains(['*', '+', '?', '[', '(', '|', '\\', '{', '^', '$', '.'])) {
        return None;
    }
    let mut rest = device;
    for (index, part) in parts.iter().enumerate() {
        let anchored = index == 0 && start;
        let at = rest.find(part).filter(|at| !anchored || *at == 0);
        let Some(at) = at else { return Some(false) };
        rest = rest.get(at + part.len()..)?;
    }
    let last = parts.last().copied().unwrap_or_default();
    Some(!end || rest.is_empty() || last.is_empty() || device.ends_with(last))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_decide_in_order() {
        let lvm = Lvm::new(
            "devices {\n  # filter = [ \"r|.*|\" ]\n  global_filter = [ \"a|^/dev/drbd|\", \"r|^/dev/sdb$|\", \"r|vg_r0/.*|\" ]\n}",
            None,
        );
        for (device, expected) in
            [("/dev/drbd1", true), ("/dev/sdb", false), ("/dev/sdb1", true), ("/dev/vg_r0/x", false)]
        {
            assert_eq!(lvm.scans(device), Some(expected), "{device}");
        }
        assert_eq!(Lvm::new("", None).scans("/dev/sdb"), Some(true));
        assert_eq!(Lvm::new("filter = [ \"r|/dev/sd[b-d]|\" ]", None).scans("/dev/sdb"), None);
    }

    #[test]
    fn a_devices_file_decides_alone_unless_it_is_switched_off() {
        let devices = "VERSION=1.1.1\nIDTYPE=sys_wwid IDNAME=x DEVNAME=/dev/sda2 PVID=y\n";
        let lvm = Lvm::new("filter = [ \"a|.*|\" ]", Some(devices));
        assert_eq!((lvm.scans("/dev/sda2"), lvm.scans("/dev/sdb")), (Some(true), Some(false)));
        let off = Lvm::new("use_devicesfile = 0\nfilter=[\"r|.*|\"]", Some(devices));
        assert_eq!(off.scans("/dev/sda2"), Some(false));
    }
}
