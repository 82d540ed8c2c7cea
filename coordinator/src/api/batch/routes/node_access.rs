//! Node logins and log uploads. The node's host carries out both.

use super::element;
use crate::api::batch::call::Call;
use crate::api::batch::errors::{Code, Error};
use crate::api::batch::lookup;
use crate::api::batch::requests::node as requests;
use crate::api::batch::response::Answer;
use crate::api::batch::views::NodeView;
use lote_core::state::Cluster;
use lote_types::protocol::files::{Error as FileError, Login};

async fn node(call: &Call<'_>) -> Result<NodeView, Error> {
    let look = |cluster: &Cluster| {
        lookup::node(cluster, call.account, call.parameter(0), call.parameter(1))
    };
    call.read(look).await?
}

/// Returns a node that allows logins, and the port of its SSH server.
async fn open_node(call: &Call<'_>) -> Result<(NodeView, u16), Error> {
    let node = node(call).await?;
    let closed = || {
        Error::new(Code::OperationNotValidOnNode).because(
            "Nobody may log in to nodes of its machine, whose worker was started without \
             --node-users.",
        )
    };
    let port = node.login_port.ok_or_else(closed)?;
    Ok((node, port))
}

fn refuse(error: FileError) -> Error {
    match error {
        FileError::LoginExists => Code::NodeUserExists.into(),
        FileError::LoginNotFound => Code::NodeUserNotFound.into(),
        FileError::NodeUnavailable => {
            Error::new(Code::OperationNotValidOnNode).because("The node does not answer now.")
        }
        error => Error::new(Code::OperationNotValidOnNode).because(error.to_string()),
    }
}

async fn login(call: &Call<'_>, login: Login) -> Result<Answer, Error> {
    let (node, _) = open_node(call).await?;
    call.api.files.login(node.record.key, login).await.map_err(refuse)?;
    Ok(Answer::empty(200).header("dataserviceid", call.address.clone()))
}

pub async fn add_user(call: &Call<'_>) -> Result<Answer, Error> {
    login(call, requests::add_login(&call.body, call.now)?).await
}

pub async fn change_user(call: &Call<'_>) -> Result<Answer, Error> {
    login(call, requests::change_login(&call.body, call.parameter(2), call.now)?).await
}

pub async fn remove_user(call: &Call<'_>) -> Result<Answer, Error> {
    login(call, Login::Remove { name: call.parameter(2).to_owned() }).await
}

pub async fn remote_login(call: &Call<'_>) -> Result<Answer, Error> {
    let (node, port) = open_node(call).await?;
    Ok(element(call, "nodes/@Element", |object| {
        object.text("remoteLoginIPAddress", &node.address);
        object.count("remoteLoginPort", port.into());
    }))
}

/// Responds as Azure does for Linux nodes.
pub async fn remote_desktop(call: &Call<'_>) -> Result<Answer, Error> {
    node(call).await?;
    let remedy = "Nodes run Linux, which has no remote desktop; ask for the remote login settings.";
    Err(Error::new(Code::OperationNotValidOnNode).because(remedy))
}

pub async fn upload_logs(call: &Call<'_>) -> Result<Answer, Error> {
    let node = node(call).await?;
    let directory = format!("{}/{}/{}", node.pool, node.record.id, uuid::Uuid::new_v4());
    let logs = requests::upload_logs(&call.body, directory.clone(), call.now)?;
    if !node.sends_logs {
        let remedy = "The worker of the node's machine is of an older build, which sends no logs; \
                      upgrade it.";
        return Err(Error::new(Code::OperationNotValidOnNode).because(remedy));
    }

    let files = call.api.files.upload_logs(node.record.key, logs).await.map_err(refuse)?;
    Ok(element(call, "UploadBatchServiceLogsResult", |object| {
        object.text("virtualDirectoryName", &directory);
        object.count("numberOfFilesUploaded", files.into());
    }))
}
