"""A program that stores text as an object in a container, then prints the container's contents."""

from wit_world import exports
from wit_world.imports import blobstore, environment
from wit_world.imports.wasi_blobstore_types import IncomingValue, OutgoingValue


class Run(exports.Run):
    """`wasi:cli/run`."""

    def run(self) -> None:
        _, container, name, text = environment.get_arguments()
        with blobstore.get_container(container) as objects:
            value = OutgoingValue.new_outgoing_value()
            with value.outgoing_value_write_body() as body:
                body.blocking_write_and_flush(text.encode())
            objects.write_data(name, value)
            OutgoingValue.finish(value)
            size = objects.object_info(name).size
            kept = IncomingValue.incoming_value_consume_sync(objects.get_data(name, 0, size - 1))
            with objects.list_objects() as names:
                print("python:", names.read_stream_object_names(10)[0], kept.decode())
