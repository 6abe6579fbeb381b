"""Measures faiss's flat index or hnswlib as src/rows/search/index.rs measures Tercet's, and prints JSON.

Usage: rivals.py faiss|hnswlib FILE DIMENSIONS QUERIES DOCUMENTS

FILE holds unit vectors: first the queries, then the documents. Rates are per second of processor time.
"""

import json
import sys
import time
from collections.abc import Callable

import faiss
import hnswlib
import numpy as np
from numpy.typing import NDArray

K = 10
RECALL = 0.95
TIMED_SECONDS = 1.0


def rate(operations: int, action: Callable[[], object]) -> float:
    begun, done = time.process_time(), 0
    while (seconds := time.process_time() - begun) < TIMED_SECONDS:
        action()
        done += operations
    return done / seconds


def measure_faiss(queries: NDArray[np.float32], documents: NDArray[np.float32]) -> float:
    flat = faiss.IndexFlatIP(documents.shape[1])
    flat.add(documents)
    # One query at a time, as a server gets them. A batch would share one pass over the documents.
    return rate(1, lambda: flat.search(queries[:1], K))


def measure_hnswlib(queries: NDArray[np.float32], documents: NDArray[np.float32]) -> dict[str, float]:
    _, truth = faiss.knn(queries, documents, K)
    index = hnswlib.Index("cosine", documents.shape[1])
    index.init_index(len(documents), M=16, ef_construction=200)
    index.set_num_threads(1)
    begun = time.process_time()
    index.add_items(documents)
    inserts = len(documents) / (time.process_time() - begun)
    ef = K
    while True:
        index.set_ef(ef)
        found, _ = index.knn_query(queries, K)
        recall = float((found[:, :, None] == truth[:, None, :]).sum() / truth.size)
        if recall >= RECALL or ef >= len(documents):
            break
        ef += ef // 10
    # hnswlib answers a batch one by one, so this only saves Python's overhead.
    per_second = rate(len(queries), lambda: index.knn_query(queries, K))
    return {"inserts": inserts, "ef": ef, "recall": recall, "queries": per_second}


def main(rival: str, path: str, dimensions: int, queries: int, documents: int) -> None:
    vectors = np.fromfile(path, "<f4", (queries + documents) * dimensions).reshape(-1, dimensions)
    measure = {"faiss": measure_faiss, "hnswlib": measure_hnswlib}[rival]
    print(json.dumps(measure(vectors[:queries], vectors[queries:])))


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], *map(int, sys.argv[3:]))
