//! How a watch ends.

use api::kinds::config_map::CONFIG_MAP;
use api::kinds::secret::SECRET;
use api_json::json;
use apiserver::request::Change;

use crate::cluster::cluster;

#[tokio::test(start_paused = true)]
async fn closing_bookmark_has_latest_revision() {
    let (_server, admin) = cluster().await;
    let query = [("allowWatchBookmarks", "true"), ("timeoutSeconds", "5")];
    let mut feed = admin.watch(&SECRET, "default", &query).await.unwrap();
    let other = admin.create(&CONFIG_MAP, "default", &json!({ "metadata": { "name": "m" } })).await.unwrap();
    let changes = feed.next().await.unwrap();
    let [Change::Bookmark { revision, .. }] = changes.as_slice() else { panic!("{changes:?}") };
    assert!(revision.0 >= api::meta::resource_version(&other).parse().unwrap());
    assert!(feed.next().await.is_none());
}
