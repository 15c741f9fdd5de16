"""A program that opens an embedded node and reads, and prints its wall time, CPU time and CPU time for the import."""

import sys
import time


def _measure(home: str, listen: str, port: str) -> None:
    wall, cpu = time.perf_counter(), time.process_time()
    from meshnode.node.blocking import BlockingNode

    import_cpu_s = time.process_time() - cpu
    with BlockingNode.open(home, listen=listen, port=int(port), mdns_enabled=False) as node:
        node.tables()
        print(time.perf_counter() - wall, time.process_time() - cpu, import_cpu_s)


if __name__ == "__main__":
    _measure(*sys.argv[1:])
