//! TODO
pub(crate) async fn run(
    _: &orbweave_api::Client,
    _: &orbweave_dir::StateDir,
    _: crate::args::schedule::ScheduleCommand,
) -> Result<(), orbweave_failure::Failure> {
    todo!()
}
