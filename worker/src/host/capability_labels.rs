//! The labels with which a worker tells the leader what its build and its machine can do.

use crate::attempt::container;
use crate::machine::sendmail;
use crate::users::TaskUsers;
use crate::{Error, WorkerConfig};
use lote_shared::machine_id;
use lote_types::model::pools::node_system::NodeImage;
use lote_types::model::{CONTAINERS_LABEL, HostCapacity, Machine, USER_LABEL, USERS_LABEL};
use lote_types::protocol::host::{PROTOCOL, PROTOCOL_LABEL};
use lote_types::protocol::logins::LOGINS_LABEL;
use lote_types::spec::slurm::mail::MAIL_LABEL;
use rustix::process::geteuid;

/// Returns the labels that a worker adds to the configured ones when it starts. Fails if the
/// configuration offers logins, and the worker cannot provide them.
pub fn built_in(config: &WorkerConfig, users: TaskUsers) -> Result<Vec<(String, String)>, Error> {
    let mut labels = vec![(PROTOCOL_LABEL.to_owned(), PROTOCOL.to_string())];

    let machine = Machine { id: reported_machine_id(config), has: config.shares.has() };
    labels.push(machine.label());
    labels.extend(HostCapacity::tasks_per_gpu_label(config.shares.gpus().tasks_per_gpu()));
    labels.push((CONTAINERS_LABEL.to_owned(), container::runtime_name()));
    labels.extend(config.node_images.iter().map(NodeImage::label));

    labels.push((USERS_LABEL.to_owned(), users.name().to_owned()));
    if users == TaskUsers::Worker {
        let worker_user = format!("{} {}", geteuid().as_raw(), config.user);
        labels.push((USER_LABEL.to_owned(), worker_user));
    }

    if let Some(port) = config.login_port {
        if !geteuid().is_root() {
            return Err(Error::Users("--node-users needs a worker that runs as root".to_owned()));
        }
        labels.push((LOGINS_LABEL.to_owned(), port.to_string()));
    }

    if sendmail::find().is_some() {
        labels.push((MAIL_LABEL.to_owned(), String::new()));
    }
    Ok(labels)
}

fn reported_machine_id(config: &WorkerConfig) -> String {
    if config.machine.is_empty() {
        machine_id::kernel()
    } else if config.serves_root {
        // Leave the host name out of the id for `lote up`, so that the id survives renaming the
        // machine.
        config.machine.clone()
    } else {
        machine_id::with_name(&config.machine)
    }
}
