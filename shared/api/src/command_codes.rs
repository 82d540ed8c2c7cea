//! The codes by which the `lote` command names its own errors and notes for programs. An error
//! that the cluster reports keeps the cluster's code ([`crate::errors::Code`]).

macro_rules! command_codes {
    ($($code:ident $meaning:literal)*) => {
        /// A code is printed as its variant's name. Programs compare it, so it is never renamed.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum CommandCode { $(#[doc = $meaning] $code,)* }

        impl CommandCode {
            pub const ALL: &[CommandCode] = &[$(CommandCode::$code,)*];

            pub fn as_str(self) -> &'static str {
                match self { $(CommandCode::$code => stringify!($code),)* }
            }

            /// The code's description in the manual.
            pub fn meaning(self) -> &'static str {
                match self { $(CommandCode::$code => $meaning,)* }
            }
        }
    };
}

command_codes! {
    InvalidArguments "The command line cannot be parsed."
    ClusterNotFound "No cluster is specified by a data folder, a login or an environment variable."
    ClusterUnreachable "The cluster is stopped, or no coordinator accepts connections."
    ClusterTimeout "The cluster did not answer in time. It may still have carried out the request."
    LoginEnded "The cluster no longer accepts this machine's login."
    SubmissionUnconfirmed "It is not known whether the job was submitted."
    JobHeld "The job that the command waited for is held."
    JobSkipped "The job that the command waited for was skipped, because its `--after` condition \
                was not met."
    JobCancelled "The job that the command waited for was cancelled before all of its tasks had \
                  run."
    JobTimedOut "The job that the command waited for reached its time limit before all of its \
                 tasks had run."
    JobBlockedByWaiter "The command ran in a task, and the job that it waited for needs the \
                        resources that waiting tasks hold."
    MaxFailuresReached "The job that the command waited for reached its `--max-failures`."
    JobEnded "The job that the command waited for ended for another reason before all of its tasks \
              had run."
    NoSnapshot "`lote job pull` has nothing to fetch, because the job did not run in a snapshot."
    ResultsMissing "Some files that the job wrote in a snapshot could not be fetched."
    ResultsNeedPull "This is a note, not an error: the job's files are copied back only by `lote \
                     wait` or `lote job pull`."
    Failed "Any other error. A later release may give it a more specific code."
}
