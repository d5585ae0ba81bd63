//! Turns a request for a volume or a snapshot into jobs.

use palisade_api::action::Action;
use palisade_api::text::Tag;
use palisade_os::clock::unix_seconds;
use tonic::{Code, Status};

use super::parameters::{self, Parameters};
use super::{capacity, change, listing, provision};
use crate::catalog::{Catalog, Kind, Owned, tag};
use crate::manager::{self, field};
use crate::proto::CreateVolumeRequest;
use crate::proto::volume_content_source::Type;
use crate::request::{Access, missing, required};
use crate::{Result, topology};

const DEFAULT_BYTES: i64 = 1 << 30;
/// With fewer, a volume would never get its quorum.
const MEMBERS_MIN: usize = 3;

/// What is to be created.
struct Order<'o> {
    id: &'o str,
    kind: Kind,
    access: Access,
    parameters: Parameters,
    digest: String,
    source: Option<(Kind, Owned)>,
    /// What an interrupted call has left.
    begun: Option<Owned>,
}

pub fn volume(catalog: &Catalog, id: &str, request: &CreateVolumeRequest) -> Result<Owned> {
    let (parameters, digest) =
        (Parameters::parse(&request.parameters)?, parameters::digest(&request.parameters));
    let (capabilities, range) = (&request.volume_capabilities, request.capacity_range.unwrap_or_default());
    let prefer = request.accessibility_requirements.as_ref().map_or(Ok(None), topology::preferred_node)?;
    let begun = provision::earlier(catalog, Kind::Volume, id)?;
    if let Some(old) = &begun {
        old.access.check(capabilities, Code::AlreadyExists)?;
        check_same(id, "other parameters", old.tag(tag::PARAMETERS) == Some(&digest))?;
        check_same(
            id,
            "another source",
            listing::volume(old).content_source == request.volume_content_source,
        )?;
    }
    let begun = match begun {
        Some(old) if old.is_finished() => {
            return check_same(id, "another size", range.contains(old.bytes())).map(|()| old);
        }
        begun => begun,
    };
    manager::check_members(MEMBERS_MIN)?;
    provision::run(catalog, Kind::Volume, id, || {
        let source = source(catalog, request)?;
        let access = Access::choose(capabilities, source.as_ref().map(|(_, source)| source.access))?;
        let order = Order { id, kind: Kind::Volume, access, parameters, digest, source, begun };
        let (bytes, created) = if let Some((_, source)) = &order.source {
            let bytes = range.choose(source.bytes(), source.bytes())?;
            (bytes, order.copy(source, bytes))
        } else {
            let bytes = range.choose(access.bytes_min(), DEFAULT_BYTES)?;
            (bytes, order.create(bytes, prefer))
        };
        created.map_err(|why| capacity::classify(why, Code::ResourceExhausted))?;
        order.parameters.backup_job(field(id)?).iter().try_for_each(manager::run).map(|()| bytes)
    })
}

pub fn snapshot(catalog: &Catalog, id: &str, source: &str) -> Result<Owned> {
    let begun = provision::earlier(catalog, Kind::Snapshot, id)?;
    check_same(id, "another source", begun.iter().all(|old| old.tag(tag::FROM_VOLUME) == Some(source)))?;
    let begun = match begun {
        Some(old) if old.is_finished() => return Ok(old),
        begun => begun,
    };
    provision::run(catalog, Kind::Snapshot, id, || {
        let volume = catalog.get(Kind::Volume, source)?;
        let mut parameters = Parameters::default();
        parameters.sparse = volume.is_sparse();
        let (access, source) = (volume.access, Some((Kind::Volume, volume.clone())));
        let order =
            Order { id, kind: Kind::Snapshot, access, parameters, digest: String::new(), source, begun };
        order
            .copy(&volume, volume.bytes())
            .map_err(|why| capacity::classify(why, Code::ResourceExhausted))?;
        Ok(volume.bytes())
    })
}

impl Order<'_> {
    fn create(&self, bytes: i64, prefer: Option<String>) -> Result<()> {
        let Self { access, parameters, .. } = self;
        manager::run(&Action::CreateVolume {
            for_containers: false,
            name: field(self.id)?,
            size: Some(change::size(bytes)?),
            on: Vec::new(),
            tiebreaker: None,
            replicas: Some(parameters.replica_count()),
            rebuild_after: parameters.rebuild_after.clone(),
            pool: parameters.pool.clone(),
            network: parameters.network.clone(),
            sparse: parameters.sparse,
            zeroed: true,
            live_migration: *access == Access::SharedBlock,
            // With it, the job refuses a volume that exists.
            allow_degraded: self.begun.is_none(),
            mkfs: access.has_filesystem().then(|| field(access.word())).transpose()?,
            fast_failover: true,
            prefer: prefer.map(field).transpose()?,
            tags: self.tags()?,
        })
    }

    fn copy(&self, source: &Owned, bytes: i64) -> Result<()> {
        let Parameters { replicas, pool, network, rebuild_after, sparse, .. } = &self.parameters;
        let inherited = source.entry.policy.as_ref().map(|policy| policy.replicas);
        if replicas.is_some_and(|count| Some(count.0.into()) != inherited) {
            return Err(Status::invalid_argument(
                "parameter 'replicas': a copy must have as many as its source",
            ));
        }
        manager::run(&Action::CloneVolume {
            name: field(source.id())?,
            new: field(self.id)?,
            snapshot: None,
            on: Vec::new(),
            tiebreaker: None,
            pool: pool.clone(),
            network: network.clone(),
            sparse: *sparse,
            zeroed: true,
            live_migration: self.access == Access::SharedBlock,
            fast_failover: self.kind == Kind::Volume,
            tags: self.tags()?,
        })?;
        if rebuild_after.is_some() {
            let (name, rebuild_after) = (field(self.id)?, rebuild_after.clone());
            manager::run(&Action::SetPolicy { name, replicas: None, rebuild_after, pool: None, off: false })?;
        }
        if bytes > source.bytes() {
            change::grow(self.id, bytes, *sparse)?;
        }
        Ok(())
    }

    fn tags(&self) -> Result<Vec<Tag>> {
        if let Some(begun) = &self.begun {
            return begun.entry.tags.iter().map(field).collect();
        }
        let (sparse, time) = (self.parameters.sparse.to_string(), unix_seconds().to_string());
        let tags = [
            (tag::KIND, self.kind.word()),
            (tag::ACCESS, self.access.word()),
            (tag::PARAMETERS, &self.digest),
            (tag::SPARSE, &sparse),
            (tag::TIME, &time),
        ];
        let source = self.source.as_ref().map(|(kind, source)| {
            (if *kind == Kind::Volume { tag::FROM_VOLUME } else { tag::FROM_SNAPSHOT }, source.id())
        });
        tags.into_iter().chain(source).map(|(key, value)| field(format!("{key}={value}"))).collect()
    }
}

fn source(catalog: &Catalog, request: &CreateVolumeRequest) -> Result<Option<(Kind, Owned)>> {
    let Some(source) = &request.volume_content_source else { return Ok(None) };
    let (kind, id) = match &source.r#type {
        Some(Type::Volume(source)) => (Kind::Volume, &source.volume_id),
        Some(Type::Snapshot(source)) => (Kind::Snapshot, &source.snapshot_id),
        None => return Err(missing("the type of the content source")),
    };
    Ok(Some((kind, catalog.get(kind, &required("the ID of the content source", id)?)?)))
}

fn check_same(id: &str, difference: &str, is_same: bool) -> Result<()> {
    is_same
        .then_some(())
        .ok_or_else(|| Status::already_exists(format!("'{id}' already exists with {difference}")))
}
