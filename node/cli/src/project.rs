//! TODO
pub(crate) async fn run_new(_: crate::args::project::NewArgs) -> Result<(), orbweave_failure::Failure> {
    todo!()
}
pub(crate) async fn run_build(_: crate::args::project::BuildArgs) -> Result<(), orbweave_failure::Failure> {
    todo!()
}
