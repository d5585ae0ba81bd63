//! The fields of `palisade status --json` that the controller uses. Reading them asks every node.

use palisade_api::call;
use serde::Deserialize;

use crate::proto::VolumeCondition;
use crate::{Result, manager};

#[derive(Deserialize)]
pub struct Report {
    volumes: Vec<Volume>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Volume {
    name: String,
    health: String,
    state: String,
    size: Option<i64>,
    in_use_on: Vec<String>,
    problems: Vec<Problem>,
}

#[derive(Deserialize)]
struct Problem {
    short: String,
}

impl Report {
    pub fn read() -> Result<Self> {
        manager::send(&call::status())
    }

    fn find(&self, id: &str) -> Option<&Volume> {
        self.volumes.iter().find(|volume| volume.name == id)
    }

    pub fn bytes(&self, id: &str) -> Option<i64> {
        self.find(id)?.size
    }

    pub fn is_in_use(&self, id: &str) -> bool {
        self.find(id).is_some_and(|volume| !volume.in_use_on.is_empty())
    }

    pub fn condition(&self, id: &str) -> VolumeCondition {
        let Some(Volume { health, state, problems, .. }) = self.find(id) else {
            return VolumeCondition { abnormal: true, message: "none of its nodes has answered".to_owned() };
        };
        let message =
            problems.first().map_or_else(|| state.clone(), |problem| format!("{state}: {}", problem.short));
        VolumeCondition { abnormal: health != "ok", message }
    }
}
