//! Gives a container exactly the GPUs reserved for its task, overriding the user's options. Does no
//! I/O.

use super::options::{CDI_GPU_PREFIX, take_options};

/// NVIDIA's runtime adds the GPUs that this variable names, and many images set it to `all`.
const NVIDIA_DEVICES_VARIABLE: &str = "NVIDIA_VISIBLE_DEVICES";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GpuAccess {
    /// The names under which the runtime finds the task's GPUs.
    pub names: Vec<String>,
    /// Whether the worker detected these GPUs itself. If not, the vendor is unknown, and the
    /// container gets the GPUs only if the user's options ask for GPUs.
    pub are_found: bool,
    /// The device files, if the GPUs are AMD's.
    pub amd_files: Vec<String>,
    /// The Unix groups that the image's user needs to open the GPUs.
    pub groups: Vec<u32>,
}

impl GpuAccess {
    /// Removes the GPUs from the user's options, and returns the options that replace them.
    pub fn replace(
        &self,
        options: &mut Vec<String>,
        is_podman: bool,
    ) -> Result<Vec<String>, String> {
        let requested = [
            take_options(options, &["--gpus"], |_| true),
            take_options(options, &["--device"], |name| name.starts_with(CDI_GPU_PREFIX)),
        ];
        let requests_gpus = requested.iter().any(|values| !values.is_empty());
        let mentions_gpus = options.iter().any(|option| {
            option.contains(CDI_GPU_PREFIX) || option.contains(NVIDIA_DEVICES_VARIABLE)
        });
        if mentions_gpus || (requests_gpus && self.names.is_empty()) {
            return Err(
                "containerRunOptions refers to GPUs that are not allocated to the task; request \
                 GPUs for the job instead"
                    .to_owned(),
            );
        }

        let names = self.names.join(",");
        if names.is_empty() || !self.amd_files.is_empty() || !(requests_gpus || self.are_found) {
            let files = self.amd_files.iter().map(|file| format!("--device={file}"));
            return Ok(files.chain([format!("--env={NVIDIA_DEVICES_VARIABLE}=void")]).collect());
        }

        let mut replacements = vec![format!("--env={NVIDIA_DEVICES_VARIABLE}={names}")];
        if is_podman {
            replacements
                .extend(self.names.iter().map(|name| format!("--device={CDI_GPU_PREFIX}{name}")))
        } else {
            replacements.push(format!("--gpus=\"device={names}\""))
        }
        Ok(replacements)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replaced(held: &[&str], options: &str, is_podman: bool) -> Result<String, String> {
        let access = GpuAccess {
            names: held.iter().map(|name| (*name).to_owned()).collect(),
            are_found: true,
            ..GpuAccess::default()
        };
        let mut options: Vec<String> = options.split_whitespace().map(str::to_owned).collect();
        Ok([access.replace(&mut options, is_podman)?, options].concat().join(" "))
    }

    #[test]
    fn a_container_gets_the_gpus_of_its_task_and_no_others() {
        for options in
            ["--rm", "--gpus all --rm", "--gpus=1 --rm", "--rm --device nvidia.com/gpu=0"]
        {
            let expected = "--env=NVIDIA_VISIBLE_DEVICES=1 --device=nvidia.com/gpu=1 --rm";
            assert_eq!(replaced(&["1"], options, true).as_deref(), Ok(expected));
        }
        assert!(
            replaced(&["1", "3"], "--gpus all", false).unwrap().ends_with(r#"--gpus="device=1,3""#)
        );
        assert_eq!(replaced(&[], "", true).as_deref(), Ok("--env=NVIDIA_VISIBLE_DEVICES=void"));
        assert!(replaced(&[], "--gpus all", true).is_err());
        assert!(replaced(&["1"], "-e NVIDIA_VISIBLE_DEVICES=all", false).is_err());
    }
}
