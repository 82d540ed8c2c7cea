//! The options that `lote up` shares with `lote worker` and with `lote coordinator`.

use lote_worker::users::TaskUsers;

#[derive(Debug, Clone, Default, PartialEq, Eq, clap::Args)]
pub struct UserArguments {
    /// Which Unix users tasks run as. `own`: separate unprivileged users for each pool. `worker`:
    /// the user that runs the worker. `people`: the user who submitted the job, if the job was
    /// submitted on a trusted machine (see `lote docs security`); other jobs run as with `own`.
    /// `machine`: pools may choose existing users of the machine, and tasks with administrator
    /// rights run as root [default: own if the worker runs as root, otherwise worker]
    #[arg(long, env = "LOTE_TASK_USERS")]
    pub task_users: Option<TaskUsers>,
    /// Run the tasks of an account in this Unix group (a name or an id), so that they can use the
    /// group's shared folders; may be repeated. Needs root (see `lote docs lab`)
    #[arg(long, env = "LOTE_ACCOUNT_GROUP", value_name = "ACCOUNT=GROUP", value_delimiter = ',')]
    pub account_group: Vec<String>,
    /// Let Azure Batch clients create user accounts on nodes. These users log in through the
    /// machine's SSH server, which listens on this port [default: off; port 22 if the option has no
    /// value]
    #[arg(
        long,
        env = "LOTE_NODE_USERS",
        value_name = "PORT",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "22"
    )]
    pub node_users: Option<u16>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, clap::Args)]
pub struct WebArguments {
    /// Allow web pages from this origin to use the Batch and Blob APIs (CORS), e.g.
    /// https://dashboard.example, or * for any origin; may be repeated
    #[arg(long, env = "LOTE_ALLOW_ORIGIN", value_name = "ORIGIN", value_delimiter = ',')]
    pub allow_origin: Vec<String>,
    /// Additional name or address for the HTTPS certificate, such as that of a load balancer; may
    /// be repeated
    #[arg(long, env = "LOTE_CERTIFICATE_NAME", value_name = "NAME", value_delimiter = ',')]
    pub certificate_name: Vec<String>,
}
