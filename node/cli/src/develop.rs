//! TODO
pub(crate) async fn run(_: crate::args::develop::DevArgs) -> Result<(), orbweave_failure::Failure> {
    todo!()
}
