import ast
import gc
import threading

from neurofed.python_parsing import parse_with_retries


def test_a_source_is_parsed_although_another_thread_parses_meanwhile():
    others = [threading.Thread(target=ast.parse, args=("y = 2",))]

    def switch_threads(_phase, _info):
        if others:
            other = others.pop()
            other.start()
            other.join()

    source = "x = [1]\n" * 3000  # so many nodes start a garbage collection, which lets other threads run
    gc.collect(0)
    gc.callbacks.append(switch_threads)
    try:
        tree = parse_with_retries(ast.parse, source)
    finally:
        gc.callbacks.remove(switch_threads)
    assert len(tree.body) == 3000
