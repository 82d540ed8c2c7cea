//! Node logins and log uploads. The node's host carries out both.

use super::resource_response;
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::http_response::BatchResponse;
use crate::api::batch::lookup;
use crate::api::batch::record_copies::NodeView;
use crate::api::batch::request_context::BatchCall;
use crate::api::batch::requests::node as requests;
use lote_core::state::Cluster;
use lote_types::protocol::files::Error as FileError;
use lote_types::protocol::logins::LoginChange;

async fn read_node(call: &BatchCall<'_>) -> Result<NodeView, Error> {
    let find_node = |cluster: &Cluster| {
        lookup::node(cluster, call.account, call.parameter(0), call.parameter(1))
    };
    call.read(find_node).await?
}

/// Returns a node that allows logins, and the port of its SSH server.
async fn node_with_logins(call: &BatchCall<'_>) -> Result<(NodeView, u16), Error> {
    let node = read_node(call).await?;
    if call.api.engine.read(|cluster| cluster.node_system(node.record.key).is_some()) {
        return Err(Error::new(Code::OperationNotValidOnNode)
            .because("Users cannot log in to a node that has its own operating system."));
    }

    let logins_disabled = || {
        Error::new(Code::OperationNotValidOnNode).because(
            "Logging in to this node is disabled, because its worker was started without \
             --node-users.",
        )
    };
    let port = node.login_port.ok_or_else(logins_disabled)?;
    Ok((node, port))
}

fn to_api_error(error: FileError) -> Error {
    match error {
        FileError::LoginExists => Code::NodeUserExists.into(),
        FileError::LoginNotFound => Code::NodeUserNotFound.into(),
        FileError::NodeUnavailable => {
            Error::new(Code::OperationNotValidOnNode).because("The node is not responding.")
        }
        error => Error::new(Code::OperationNotValidOnNode).because(error.to_string()),
    }
}

async fn login(
    call: &BatchCall<'_>,
    send_login_change: LoginChange,
) -> Result<BatchResponse, Error> {
    let (node, _) = node_with_logins(call).await?;
    call.api.files.login(node.record.key, send_login_change).await.map_err(to_api_error)?;
    Ok(BatchResponse::empty(200).header("dataserviceid", call.address.clone()))
}

pub async fn add_user(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    login(call, requests::add_login(&call.body, call.now)?).await
}

pub async fn change_user(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    login(call, requests::change_login(&call.body, call.parameter(2), call.now)?).await
}

pub async fn remove_user(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    login(call, LoginChange::Remove { name: call.parameter(2).to_owned() }).await
}

pub async fn remote_login(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let (node, port) = node_with_logins(call).await?;
    Ok(resource_response(call, "nodes/@Element", |object| {
        object.text("remoteLoginIPAddress", &node.address);
        object.count("remoteLoginPort", port.into());
    }))
}

/// Responds as Azure does for Linux nodes.
pub async fn remote_desktop(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    read_node(call).await?;
    let detail = "Nodes run Linux, which has no remote desktop; use the remote login settings to \
        connect with SSH instead.";
    Err(Error::new(Code::OperationNotValidOnNode).because(detail))
}

pub async fn upload_logs(call: &BatchCall<'_>) -> Result<BatchResponse, Error> {
    let node = read_node(call).await?;
    let directory = format!("{}/{}/{}", node.pool, node.record.id, uuid::Uuid::new_v4());
    let logs = requests::upload_logs(&call.body, directory.clone(), call.now)?;
    let file_count =
        call.api.files.upload_logs(node.record.key, logs).await.map_err(to_api_error)?;
    Ok(resource_response(call, "UploadBatchServiceLogsResult", |object| {
        object.text("virtualDirectoryName", &directory);
        object.count("numberOfFilesUploaded", file_count.into());
    }))
}
