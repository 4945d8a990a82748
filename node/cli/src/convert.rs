//! TODO
pub(crate) async fn run(_: crate::args::convert::ConvertArgs) -> Result<(), orbweave_failure::Failure> {
    todo!()
}
