"""Encodes a pool's calls, and decodes them as a host would, in one process."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from unittest.mock import Mock

from pyboinc.pools.remote.program.call_encoder import CallEncoder, EncodedCall
from pyboinc.pools.remote.program.separate_values import ValueEncoder, with_parts
from pyboinc.pools.value_store import ValueStore
from pyboinc.pools.variable_pickler import pickle_with_variables
from pyboinc.reuse.keys.object_keys import Dependencies
from pyboinc.slave.calls import SIGNED_DIGESTS_FILE
from pyboinc.slave.calls.by_value import VariableReader
from pyboinc.slave.calls.call_decoder import CallDecoder
from pyboinc.slave.calls.job_values import JobValues


def new_encoder(directory: Path) -> CallEncoder:
    return CallEncoder(ValueEncoder(str(directory), ValueStore(directory / "parts")))


def decode_on_host(encoder: CallEncoder, call: EncodedCall, altered: Mapping[str, bytes] = {}):
    """Return the arguments of *call*, whose values are attachments, with some *altered*."""
    directory = encoder.values.job_directory
    data, _ = pickle_with_variables(
        (encoder.definitions, encoder.classes()), Dependencies(), directory
    )
    definitions, classes = VariableReader(directory).load_and_assign(data)
    values = with_parts(call.values).values()
    digests = Path(directory, SIGNED_DIGESTS_FILE)
    digests.parent.mkdir(exist_ok=True)
    digests.write_bytes(bytes.fromhex("".join(each.digest for each in values if each.is_pickle)))
    attachments = {value.name: value.read() for value in values} | altered
    program = Mock(module_names=[], directory=directory)
    decoder = CallDecoder(program, classes, definitions, JobValues(directory, attachments))
    _, arguments, _ = decoder.decode_call(call.data, bytes(16))
    return arguments
