//! TODO
pub(crate) async fn run(_: crate::args::develop::InspectArgs) -> Result<(), orbweave_failure::Failure> {
    todo!()
}
