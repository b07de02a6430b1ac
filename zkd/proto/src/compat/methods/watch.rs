//! Old method and constant names of the types in `watch`.

#[doc(hidden)]
impl crate::watch::WatchManager {
    forward!(remove_watcher => start_removing_watcher(&mut self, conn: crate::ids::ConnId) -> bool);
    forward!(remove_more => remove_stale_watch_batch(&mut self) -> bool);
    forward!(by_path => append_data_watch_page(
        &self, cursor: usize, out: &mut Vec<(String, Vec<crate::ids::ConnId>)>
    ) -> Option<usize>);
    forward!(bytes => memory_bytes(&self) -> usize);
}
