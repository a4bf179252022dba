//! Makes stored images survive a power cut.
//!
//! containerd syncs its database but not the files that it unpacks, so a recorded layer can come back with empty
//! files. Its `sync_fs` option would do, but containerd 1.6 silently ignores it.

use std::fs::File;
use std::io;
use std::path::PathBuf;

use containerd_client::services::v1::PluginsRequest;
use containerd_client::services::v1::introspection_client::IntrospectionClient;

use super::Containerd;
use crate::RuntimeError;

impl Containerd {
    /// Writes unpacked layers to disk. It must precede the commit of a snapshot.
    pub(super) async fn sync_snapshots(&self) -> Result<(), RuntimeError> {
        sync_file_system(self.snapshots_dir().await?).await
    }

    /// Writes the directory entries of blobs to disk. containerd 1.6 syncs only their data.
    pub(super) async fn sync_content(&self) -> Result<(), RuntimeError> {
        sync_file_system(self.plugin_dir("type==io.containerd.content.v1".to_owned()).await?).await
    }

    /// Returns the snapshotter's directory, if it reports one.
    pub(super) async fn snapshots_dir(&self) -> Result<Option<PathBuf>, RuntimeError> {
        self.plugin_dir(format!("type==io.containerd.snapshotter.v1,id=={}", self.snapshotter())).await
    }

    /// Returns the root directory of the containerd plugin that matches `filter`, or `None` if none reports one.
    async fn plugin_dir(&self, filter: String) -> Result<Option<PathBuf>, RuntimeError> {
        let request = self.request(PluginsRequest { filters: vec![filter] });
        let response = IntrospectionClient::new(self.channel()).plugins(request).await;
        let plugins = response.map_err(self.call_error("report the image directory"))?.into_inner().plugins;

        Ok(plugins.into_iter().find_map(|plugin| plugin.exports.get("root").map(PathBuf::from)))
    }
}

/// Syncs the file system of a directory. That takes one journal commit, where `fsync` would take one for each file.
async fn sync_file_system(dir: Option<PathBuf>) -> Result<(), RuntimeError> {
    let syncing = tokio::task::spawn_blocking(move || {
        match dir.and_then(|dir| File::open(dir).ok()) {
            Some(dir) => rustix::fs::syncfs(dir)?,
            // The directory is unknown or in another mount namespace.
            None => rustix::fs::sync(),
        }

        io::Result::Ok(())
    });

    syncing.await.map_err(io::Error::other).flatten().map_err(RuntimeError::host("write an image to disk"))
}
