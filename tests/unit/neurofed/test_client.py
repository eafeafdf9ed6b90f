"""A busy aggregator finishes a command even if its client has given up, so the client must wait for it."""

import time
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from neurofed.client import AggregatorClient
from neurofed.errors import UnreachableError
from neurofed.v1.control_pb2 import RunSpec

QUERY_TIMEOUT_S = 0.05


class BusyAggregator(grpc.GenericRpcHandler):
    """Answers each call with an empty message, later than a query waits."""

    def __init__(self):
        self.finished = []

    def service(self, handler_call_details):
        def answer(_request, _context):
            time.sleep(4 * QUERY_TIMEOUT_S)
            self.finished.append(handler_call_details.method.rpartition("/")[2])
            return b""

        return grpc.unary_unary_rpc_method_handler(answer)


@pytest.fixture
def aggregator():
    return BusyAggregator()


@pytest.fixture
def client(aggregator, monkeypatch):
    monkeypatch.setattr("neurofed.client._CALL_TIMEOUT_S", QUERY_TIMEOUT_S)
    with ThreadPoolExecutor(1) as pool:
        server = grpc.server(pool, [aggregator])
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        with AggregatorClient(f"127.0.0.1:{port}") as client:
            yield client
        server.stop(None).wait()


def test_the_client_waits_for_commands_that_take_time(client, aggregator):
    client.submit(RunSpec(round_timeout_s=60))
    client.resume("r")
    client.use_model("r", 1)
    client.choose_model("r")
    client.invite("board-1")
    assert aggregator.finished == ["GetVersion", "SubmitRun", "ResumeRun", "UseModel", "ChooseModel", "InviteBoard"]


def test_a_command_that_gets_no_answer_ends_with_an_error(client, monkeypatch):
    monkeypatch.setattr("neurofed.client._SLOW_CALL_TIMEOUT_S", QUERY_TIMEOUT_S / 10)
    with pytest.raises(UnreachableError, match="did not answer in time"):
        client.submit(RunSpec(round_timeout_s=60))
