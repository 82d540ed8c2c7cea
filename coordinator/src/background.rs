//! Background tasks that run for the coordinator's whole lifetime.
//!
//! If a task ended, for example by a panic, the coordinator would look healthy but neglect that
//! task's work. So the code that started the coordinator is notified, and shuts the coordinator
//! down. The coordinator then restarts from its disk.

use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::task::AbortHandle;

/// The tasks of one coordinator; they end with [`BackgroundTasks::stop`], or with the last clone.
#[derive(Debug, Clone)]
pub struct BackgroundTasks(Arc<BackgroundTasksInner>);

#[derive(Debug)]
struct BackgroundTasksInner {
    handles: Mutex<Vec<AbortHandle>>,
    /// The name of the first task that ended unexpectedly.
    ended: watch::Sender<Option<&'static str>>,
}

/// A drop guard that reports the end of a task, whatever the cause.
struct ExitGuard {
    name: &'static str,
    ended: watch::Sender<Option<&'static str>>,
}

impl Drop for ExitGuard {
    fn drop(&mut self) {
        self.ended.send_if_modified(|first| first.replace(first.unwrap_or(self.name)).is_none());
    }
}

impl Default for BackgroundTasks {
    fn default() -> BackgroundTasks {
        BackgroundTasks(Arc::new(BackgroundTasksInner {
            handles: Mutex::default(),
            ended: watch::Sender::new(None),
        }))
    }
}

impl BackgroundTasks {
    /// Spawns a task. `name` names the task in the message "… has ended".
    pub fn spawn(&self, name: &'static str, future: impl Future<Output = ()> + Send + 'static) {
        let guard = ExitGuard { name, ended: self.0.ended.clone() };
        let task = tokio::spawn(async move {
            let _guard = guard;
            future.await;
        });
        self.0.handles.lock().push(task.abort_handle());
    }

    /// Waits until a task ends, and returns its name.
    pub async fn ended(&self) -> &'static str {
        let mut ended = self.0.ended.subscribe();
        match ended.wait_for(Option::is_some).await.map(|name| *name) {
            Ok(Some(name)) => name,
            _ => std::future::pending().await,
        }
    }

    pub fn stop(&self) {
        self.0.stop();
    }
}

impl BackgroundTasksInner {
    fn stop(&self) {
        self.handles.lock().drain(..).for_each(|task| task.abort());
    }
}

impl Drop for BackgroundTasksInner {
    fn drop(&mut self) {
        self.stop();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_first_to_end_is_told_whether_it_returned_or_panicked() {
        let tasks = BackgroundTasks::default();
        tasks.spawn("waiting", std::future::pending());
        tasks.spawn("counting", async { panic!("as a bug would") });
        assert_eq!(tasks.ended().await, "counting");
        let tasks = BackgroundTasks::default();
        tasks.spawn("listening", async {});
        assert_eq!(tasks.ended().await, "listening");
    }
}
