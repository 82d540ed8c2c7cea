//! Maps a request to its operation and to the right that the caller needs. `operations.txt` lists
//! all operations.

use crate::auth::percent_decode;
use crate::auth::rights::Right;
use std::sync::OnceLock;

const TABLE: &str = include_str!("operations.txt");

macro_rules! operations {
    ($($operation:ident $name:literal $right:ident)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Operation { $($operation,)* }

        impl Operation {
            pub const ALL: &[Operation] = &[$(Operation::$operation,)*];

            /// The operation's name in `operations.txt`.
            pub fn name(self) -> &'static str {
                match self { $(Operation::$operation => $name,)* }
            }

            /// The right that the caller needs. Operations that need only [`Right::See`] omit the
            /// data that the caller may not read.
            pub fn right(self) -> Right {
                match self { $(Operation::$operation => Right::$right,)* }
            }
        }
    };
}

operations! {
    ApplicationList "Application_List" See
    ApplicationGet "Application_Get" See
    PoolAdd "Pool_Add" Operate
    PoolList "Pool_List" See
    PoolDelete "Pool_Delete" Operate
    PoolExists "Pool_Exists" See
    PoolGet "Pool_Get" See
    PoolPatch "Pool_Patch" Operate
    PoolResize "Pool_Resize" Operate
    PoolStopResize "Pool_StopResize" Operate
    PoolRemoveNodes "Pool_RemoveNodes" Operate
    PoolUsage "Pool_ListUsageMetrics" See
    PoolLifetimeStatistics "Pool_GetAllLifetimeStatistics" See
    PoolUpdateProperties "Pool_UpdateProperties" Operate
    PoolEnableAutoScale "Pool_EnableAutoScale" Operate
    PoolDisableAutoScale "Pool_DisableAutoScale" Operate
    PoolEvaluateAutoScale "Pool_EvaluateAutoScale" Operate
    SupportedImages "Account_ListSupportedImages" See
    NodeAgents "Account_ListNodeAgentSkus" See
    NodeCounts "Account_ListPoolNodeCounts" See
    NodeGet "ComputeNode_Get" See
    NodeList "ComputeNode_List" See
    NodeReboot "ComputeNode_Reboot" Operate
    NodeReimage "ComputeNode_Reimage" Operate
    NodeDeallocate "ComputeNode_Deallocate" Operate
    NodeStart "ComputeNode_Start" Operate
    NodeUserAdd "ComputeNode_AddUser" Operate
    NodeUserChange "ComputeNode_UpdateUser" Operate
    NodeUserDelete "ComputeNode_DeleteUser" Operate
    NodeRemoteLogin "ComputeNode_GetRemoteLoginSettings" Operate
    NodeRemoteDesktop "ComputeNode_GetRemoteDesktop" Operate
    NodeLogs "ComputeNode_UploadBatchServiceLogs" Operate
    NodeDisableScheduling "ComputeNode_DisableScheduling" Operate
    NodeEnableScheduling "ComputeNode_EnableScheduling" Operate
    NodeExtensionGet "ComputeNodeExtension_Get" See
    NodeExtensionList "ComputeNodeExtension_List" See
    NodeFileDelete "File_DeleteFromComputeNode" Operate
    NodeFileGet "File_GetFromComputeNode" Operate
    NodeFileProperties "File_GetPropertiesFromComputeNode" Operate
    NodeFileList "File_ListFromComputeNode" Operate
    CertificateAdd "Certificate_Add" Operate
    CertificateList "Certificate_List" See
    CertificateGet "Certificate_Get" See
    CertificateDelete "Certificate_Delete" Operate
    CertificateKeep "Certificate_CancelDeletion" Operate
    JobAdd "Job_Add" Add
    JobList "Job_List" See
    JobDelete "Job_Delete" Change
    JobGet "Job_Get" See
    JobPatch "Job_Patch" Change
    JobPut "Job_Update" Change
    JobDisable "Job_Disable" Change
    JobEnable "Job_Enable" Change
    JobTerminate "Job_Terminate" Change
    JobLifetimeStatistics "Job_GetAllLifetimeStatistics" See
    JobTaskCounts "Job_GetTaskCounts" See
    JobPreparationStatus "Job_ListPreparationAndReleaseTaskStatus" Read
    ScheduleAdd "JobSchedule_Add" Add
    ScheduleList "JobSchedule_List" See
    ScheduleGet "JobSchedule_Get" See
    ScheduleExists "JobSchedule_Exists" See
    SchedulePatch "JobSchedule_Patch" Change
    SchedulePut "JobSchedule_Update" Change
    ScheduleDisable "JobSchedule_Disable" Change
    ScheduleEnable "JobSchedule_Enable" Change
    ScheduleTerminate "JobSchedule_Terminate" Change
    ScheduleDelete "JobSchedule_Delete" Change
    ScheduleJobs "Job_ListFromJobSchedule" See
    TaskAdd "Task_Add" Change
    TaskList "Task_List" See
    TaskAddCollection "Task_AddCollection" Change
    TaskDelete "Task_Delete" Change
    TaskGet "Task_Get" See
    TaskPut "Task_Update" Change
    TaskSubtasks "Task_ListSubtasks" Read
    TaskTerminate "Task_Terminate" Change
    TaskReactivate "Task_Reactivate" Change
    TaskRequeue "Task_Requeue" Change
    TaskFileDelete "File_DeleteFromTask" Change
    TaskFileGet "File_GetFromTask" Read
    TaskFileProperties "File_GetPropertiesFromTask" Read
    TaskFileList "File_ListFromTask" Read
}

/// A row of the operation table.
#[derive(Debug)]
pub struct Route {
    method: &'static str,
    segments: Vec<Segment>,
    /// The operation's name in `operations.txt`.
    pub name: &'static str,
    /// The HTTP status of a successful response.
    pub success: u16,
    pub operation: Operation,
}

#[derive(Debug, PartialEq, Eq)]
enum Segment {
    Fixed(&'static str),
    Parameter,
    /// A fixed prefix followed by parameters in parentheses, as in the paths of certificates.
    Parenthesised(&'static str),
    /// A file path, which takes the rest of the URL path. Its slashes may be percent-encoded.
    Rest,
}

/// The kinds of resources that have an owner. An operation's first path parameter names the
/// resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OwnedResource {
    Job,
    Schedule,
}

impl Operation {
    pub(crate) fn owned_resource(self) -> Option<OwnedResource> {
        match routes().iter().find(|route| route.operation == self)?.segments[..] {
            [Segment::Fixed("jobs"), Segment::Parameter, ..] => Some(OwnedResource::Job),
            [Segment::Fixed("jobschedules"), Segment::Parameter, ..] => {
                Some(OwnedResource::Schedule)
            }
            _ => None,
        }
    }
}

/// The result of routing a method and a path.
#[derive(Debug)]
pub enum RouteMatch {
    /// The matching route and its decoded path parameters.
    Found(&'static Route, Vec<String>),
    /// The path exists, but does not support this method.
    WrongMethod,
    Nothing,
}

fn routes() -> &'static [Route] {
    static ROUTES: OnceLock<Vec<Route>> = OnceLock::new();
    ROUTES.get_or_init(|| {
        TABLE.lines().filter(|line| !line.starts_with('#')).filter_map(parse_route).collect()
    })
}

fn parse_route(line: &'static str) -> Option<Route> {
    let mut parts = line.split(' ');
    let method = parts.next()?;
    let path = parts.next()?;
    let name = parts.next()?;
    let success = parts.next()?.parse().ok()?;

    let segments = path.trim_start_matches('/').split('/').map(|segment| match segment {
        "{filePath}" => Segment::Rest,
        segment if segment.starts_with('{') => Segment::Parameter,
        segment => match segment.split_once('(') {
            Some((fixed, _)) => Segment::Parenthesised(fixed),
            None => Segment::Fixed(segment),
        },
    });

    let operation = *Operation::ALL.iter().find(|operation| operation.name() == name)?;
    Some(Route { method, segments: segments.collect(), name, success, operation })
}

/// Finds the route for a method and a raw path. Splits the path at its slashes before decoding the
/// parameters.
pub fn find(method: &str, raw_path: &str) -> RouteMatch {
    let Some(path) = raw_path.strip_prefix('/') else { return RouteMatch::Nothing };
    let path_segments: Vec<&str> = path.split('/').collect();

    let mut path_exists = false;
    for route in routes() {
        let Some(parameters) = match_parameters(&route.segments, &path_segments) else { continue };
        if route.method == method {
            return RouteMatch::Found(route, parameters);
        }
        path_exists = true;
    }

    if path_exists { RouteMatch::WrongMethod } else { RouteMatch::Nothing }
}

fn match_parameters(segments: &[Segment], path_segments: &[&str]) -> Option<Vec<String>> {
    let ends_with_rest = segments.last() == Some(&Segment::Rest);
    if path_segments.len() < segments.len()
        || (path_segments.len() > segments.len() && !ends_with_rest)
    {
        return None;
    }

    let mut parameters = Vec::new();
    for (index, segment) in segments.iter().enumerate() {
        let text = path_segments.get(index)?;
        match segment {
            Segment::Fixed(fixed) if text.eq_ignore_ascii_case(fixed) => {}
            Segment::Parameter if !text.is_empty() => parameters.push(percent_decode(text)),
            Segment::Parenthesised(fixed) => {
                let (name, _) = text.split_once('(')?;
                let inner = text.strip_suffix(')')?.get(name.len() + 1..)?;
                if !name.eq_ignore_ascii_case(fixed) {
                    return None;
                }

                for key in ["thumbprintAlgorithm", "thumbprint"] {
                    let mut pairs = inner.split(',').filter_map(|pair| pair.split_once('='));
                    let (_, value) =
                        pairs.find(|(name, _)| name.trim().eq_ignore_ascii_case(key))?;
                    parameters.push(percent_decode(value));
                }
            }
            Segment::Rest => {
                let ends_with_rest = path_segments.get(index..)?.join("/");
                if ends_with_rest.is_empty() {
                    return None;
                }
                parameters.push(percent_decode(&ends_with_rest));
            }
            _ => return None,
        }
    }

    Some(parameters)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(method: &str, path: &str) -> (&'static str, Vec<String>) {
        match find(method, path) {
            RouteMatch::Found(route, parameters) => (route.name, parameters),
            other => panic!("{method} {path}: {other:?}"),
        }
    }

    #[test]
    fn everything_in_the_table_is_built_and_the_manual_knows_the_versions() {
        const REFERENCE: &str = include_str!("../../../../docs/reference/compatibility.md");
        let lines = TABLE.lines().filter(|line| !line.starts_with('#')).count();
        assert_eq!((routes().len(), Operation::ALL.len()), (lines, lines));
        assert!(REFERENCE.contains(&format!("All {lines} operations")));
        for version in crate::api::batch::request_context::VERSIONS {
            assert!(REFERENCE.contains(version), "{version}");
        }
    }

    #[test]
    fn every_row_finds_itself() {
        for line in TABLE.lines().filter(|line| !line.starts_with('#')) {
            let mut parts = line.split(' ');
            let method = parts.next().unwrap();
            let path = parts.next().unwrap();
            let name = parts.next().unwrap();
            let path: String = path.replace('{', "x").replace('}', "");
            assert_eq!(found(method, &path).0, name, "{line}");
        }
    }

    #[test]
    fn parameters_are_decoded_after_cutting() {
        assert_eq!(
            found("GET", "/jobs/j%2D1/tasks/t"),
            ("Task_Get", vec!["j-1".into(), "t".into()])
        );
        let file = (
            "File_GetFromTask",
            vec!["j".to_owned(), "t".to_owned(), "wd/out dir/a+b.txt".to_owned()],
        );
        assert_eq!(found("GET", "/jobs/j/tasks/t/files/wd%2Fout%20dir%2Fa%2Bb.txt"), file);
        assert_eq!(found("GET", "/jobs/j/tasks/t/files/wd/out%20dir/a+b.txt"), file);
        assert_eq!(found("GET", "/jobs/j/tasks/t/files").0, "File_ListFromTask");
        assert_eq!(found("GET", "/jobs/s:job-1"), ("Job_Get", vec!["s:job-1".into()]));
        assert_eq!(
            found("GET", "/certificates(thumbprintAlgorithm=sha1,thumbprint=ab)"),
            ("Certificate_Get", vec!["sha1".into(), "ab".into()])
        );
    }

    #[test]
    fn what_is_not_there() {
        assert!(matches!(find("PUT", "/pools"), RouteMatch::WrongMethod));
        assert!(matches!(find("TRACE", "/jobs/j"), RouteMatch::WrongMethod));
        for path in [
            "",
            "/",
            "jobs",
            "//jobs",
            "/jobs/",
            "/nothing",
            "/jobs/j/tasks/t/what",
            "/jobs//tasks",
            "/jobs/j/tasks/t/files/",
            "/certificates(x",
            "/certificates(x)",
        ] {
            assert!(matches!(find("GET", path), RouteMatch::Nothing), "{path}");
        }
    }
}
