//! Locates the `palisade` program that belongs to this agent.

use std::path::{Path, PathBuf};

/// `$PALISADE_ADMIN`, else the program installed with this agent, else the one in `$PATH`.
pub fn find() -> Option<PathBuf> {
    std::env::var("PALISADE_ADMIN")
        .ok()
        .and_then(|path| palisade_os::program::find(path).ok())
        .or_else(|| std::env::current_exe().ok().and_then(|agent| beside(&agent)))
        .or_else(|| palisade_os::program::find("palisade").ok())
}

/// The `palisade` program of the installation that an agent belongs to: `PREFIX/sbin/palisade` for an agent
/// below `PREFIX/lib`, or one in the agent's own directory.
fn beside(agent: &Path) -> Option<PathBuf> {
    let agent = agent.canonicalize().ok()?;
    let own = agent.parent()?.join("palisade");
    let installed = agent
        .ancestors()
        .skip(1)
        .filter(|directory| directory.file_name().is_some_and(|name| name == "lib" || name == "libexec"))
        .filter_map(Path::parent)
        .map(|prefix| prefix.join("sbin/palisade"));
    installed.chain([own]).find_map(|path| palisade_os::program::find(path).ok())
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    pub fn executable(path: &Path, text: &str) {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755)).unwrap();
    }

    #[test]
    fn palisade_is_found_from_the_agents_place() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path().canonicalize().unwrap();
        let agent = root.join("usr/lib/ocf/resource.d/palisade/drbd");
        let handler = root.join("usr/lib/palisade/palisade-agents");
        executable(&agent, "");
        executable(&handler, "");
        assert_eq!(beside(&agent), None);
        let palisade = root.join("usr/sbin/palisade");
        executable(&palisade, "");
        assert_eq!(beside(&agent), Some(palisade.clone()));
        assert_eq!(beside(&handler), Some(palisade.clone()));
        let link = root.join("elsewhere");
        std::os::unix::fs::symlink(&agent, &link).unwrap();
        assert_eq!(beside(&link), Some(palisade));
        let built = root.join("target/debug/palisade-agents");
        executable(&built, "");
        executable(&built.with_file_name("palisade"), "");
        assert_eq!(beside(&built), Some(built.with_file_name("palisade")));
    }
}
