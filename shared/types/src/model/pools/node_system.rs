//! Nodes that have an operating system of their own.
//!
//! A pool names a system, and each worker offers container images for some systems. The two are
//! matched when a node is created, and the node keeps the result until it is reimaged.

use crate::model::HostCapacity;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// Azure's `nodeAgentSKUId` is this prefix, followed by the name of a system.
pub const NODE_AGENT_PREFIX: &str = "batch.node.";
/// The value of `--node-image` that offers no image.
pub const NO_IMAGES: &str = "none";
/// The value of `--node-image` that offers every [`AutoImage`].
const AUTO_IMAGES: &str = "auto";
/// The start of the host labels that offer images. The name of the system follows, if there is one.
const IMAGE_LABEL_PREFIX: &str = "lote.image.";
const NAME_CHARS_MAX: usize = 64;
const IMAGE_BYTES_MAX: usize = 512;
const IMAGES_MAX: usize = 32;

/// Which operating system the nodes of a pool get.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum SystemChoice {
    /// The machine's own, whichever system the pool names.
    #[default]
    Machine,
    /// The system that the pool names if the worker has an image for it, and else the machine's.
    IfOffered,
    /// The system that the pool names. Workers without an image for it get no nodes.
    Required,
}

/// The system of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSystem {
    /// The system that the pool names, such as `ubuntu 22.04`.
    pub name: String,
    /// The container image that the node's worker offered for it.
    pub image: String,
}

/// Why a node has no system of its own, unless that is because its worker offers none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum SystemObstacle {
    ContainerPool,
    /// The pool asks for its machines' own systems.
    NotRequested,
    /// The worker offers images, but none for this system.
    NotOffered(String),
    /// The worker has offered the system only since the node was created.
    OlderNode,
}

impl fmt::Display for NodeSystem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (image {})", self.name, self.image)
    }
}

/// Normalises the name of a system, which may be given as a whole `nodeAgentSKUId`.
pub fn system_name(text: &str) -> String {
    let text = text.trim().to_lowercase();
    let name = text.strip_prefix(NODE_AGENT_PREFIX).unwrap_or(&text);
    name.chars().filter(|character| !character.is_control()).take(NAME_CHARS_MAX).collect()
}

/// An image that a worker builds itself. Its names come only from [`AutoImage::ALL`], so no text of
/// a pool reaches podman.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct AutoImage {
    distribution: &'static str,
    version: &'static str,
}

impl AutoImage {
    pub const ALL: &[AutoImage] = &[
        AutoImage { distribution: "ubuntu", version: "16.04" },
        AutoImage { distribution: "ubuntu", version: "18.04" },
        AutoImage { distribution: "ubuntu", version: "20.04" },
        AutoImage { distribution: "ubuntu", version: "22.04" },
        AutoImage { distribution: "ubuntu", version: "24.04" },
        AutoImage { distribution: "debian", version: "11" },
        AutoImage { distribution: "debian", version: "12" },
        AutoImage { distribution: "debian", version: "13" },
    ];

    /// Finds the image that has this [`AutoImage::name`].
    pub fn named(name: &str) -> Option<AutoImage> {
        AutoImage::ALL.iter().copied().find(|image| image.name() == name)
    }

    pub fn system(self) -> String {
        format!("{} {}", self.distribution, self.version)
    }

    pub fn tag(self) -> String {
        format!("{}-{}", self.distribution, self.version)
    }

    pub fn name(self) -> String {
        format!("localhost/lote-node:{}", self.tag())
    }

    /// The image to build on. A short name could lead to any registry.
    pub fn base(self) -> String {
        format!("docker.io/library/{}:{}", self.distribution, self.version)
    }
}

/// An image that a worker offers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeImage {
    /// `None` serves every system that has no image of its own.
    pub system: Option<String>,
    pub image: String,
}

impl NodeImage {
    /// Parses all values of `--node-image`. `auto` stands for each [`AutoImage`] whose system has no
    /// image of its own.
    pub fn parse_list(values: &[String]) -> Result<Vec<NodeImage>, String> {
        if values == [NO_IMAGES] {
            return Ok(Vec::new());
        }
        if values.len() > IMAGES_MAX {
            return Err(format!("--node-image can be given at most {IMAGES_MAX} times"));
        }

        let is_auto = |value: &String| value.trim() == AUTO_IMAGES;
        let mut images: Vec<NodeImage> = Vec::new();
        for value in values.iter().filter(|value| !is_auto(value)) {
            let image: NodeImage = value.parse()?;
            if let Some(earlier) = images.iter().find(|earlier| earlier.system == image.system) {
                return Err(format!(
                    "--node-image `{earlier}` and `{image}` are for the same system; remove one"
                ));
            }
            images.push(image);
        }

        if values.iter().any(is_auto) {
            for auto in AutoImage::ALL {
                let system = Some(auto.system());
                if images.iter().all(|given| given.system != system) {
                    images.push(NodeImage { system, image: auto.name() });
                }
            }
        }
        Ok(images)
    }

    /// The host label that offers this image.
    pub fn label(&self) -> (String, String) {
        let system = self.system.as_deref().unwrap_or_default();
        (format!("{IMAGE_LABEL_PREFIX}{system}"), self.image.clone())
    }
}

impl FromStr for NodeImage {
    type Err = String;

    fn from_str(text: &str) -> Result<NodeImage, String> {
        let (system, image) = match text.split_once('=') {
            Some((system, image)) => (Some(system_name(system)), image.trim()),
            None => (None, text.trim()),
        };

        let is_image = image.starts_with(|first: char| first.is_ascii_alphanumeric())
            && image.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'=')
            && image.len() <= IMAGE_BYTES_MAX
            && image != NO_IMAGES;
        if !is_image || system.as_deref() == Some("") {
            return Err(format!(
                "invalid --node-image `{text}`: expected `{AUTO_IMAGES}`, IMAGE or SYSTEM=IMAGE, \
                 such as 'ubuntu 22.04=lote-ubuntu', or `{NO_IMAGES}` alone"
            ));
        }
        Ok(NodeImage { system, image: image.to_owned() })
    }
}

impl fmt::Display for NodeImage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.system {
            Some(system) => write!(f, "{system}={}", self.image),
            None => f.write_str(&self.image),
        }
    }
}

impl HostCapacity {
    pub fn offers_systems(&self) -> bool {
        self.labels.iter().any(|(label, _)| label.starts_with(IMAGE_LABEL_PREFIX))
    }

    /// The system that this host gives to the nodes of a pool that names `name`.
    pub fn offered_system(&self, name: &str) -> Option<NodeSystem> {
        let offer_for = |system: &str| {
            let mut labels = self.labels.iter();
            labels.find(|(label, _)| label.strip_prefix(IMAGE_LABEL_PREFIX) == Some(system))
        };

        let (_, image) = offer_for(name).or_else(|| offer_for(""))?;
        Some(NodeSystem { name: name.to_owned(), image: image.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(values: &str) -> Result<Vec<NodeImage>, String> {
        NodeImage::parse_list(&values.split(',').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn an_image_for_the_system_beats_the_plain_one() {
        for (values, expected) in [
            ("plain,el 9=alma", Some("alma")),
            ("Batch.Node.EL 9=registry:5000/alma:9", Some("registry:5000/alma:9")),
            ("el 8=old,plain", Some("plain")),
            ("el 8=old", None),
            ("none", None),
        ] {
            let labels = parse(values).unwrap().iter().map(NodeImage::label).collect();
            let host = HostCapacity { cores: 1, memory_mib: 1, disk_mib: 1, labels };
            let image = host.offered_system("el 9").map(|system| system.image);
            assert_eq!(image.as_deref(), expected, "{values}");
        }
    }

    #[test]
    fn auto_offers_only_known_systems_that_have_no_image_of_their_own() {
        for (values, system, expected) in [
            ("auto", "debian 12", Some("localhost/lote-node:debian-12")),
            ("plain,auto", "ubuntu 22.04", Some("localhost/lote-node:ubuntu-22.04")),
            ("auto,debian 12=own", "debian 12", Some("own")),
            ("auto,plain", "el 9", Some("plain")),
            ("auto", "el 9", None),
            ("auto", "debian 12 --privileged", None),
            ("auto", "ubuntu latest", None),
        ] {
            let labels = parse(values).unwrap().iter().map(NodeImage::label).collect();
            let host = HostCapacity { cores: 1, memory_mib: 1, disk_mib: 1, labels };
            let image = host.offered_system(system).map(|system| system.image);
            assert_eq!(image.as_deref(), expected, "{values} for {system}");
        }
    }

    #[test]
    fn unclear_values_are_refused() {
        for values in ["", "el 9", "el 9=", "=a", "--rm", "a,b", "el 9=a,EL 9=b", "none,el 9=a"] {
            assert!(parse(values).is_err(), "{values}");
        }
    }
}
