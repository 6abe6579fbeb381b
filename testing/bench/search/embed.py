"""Writes embeddings of WordNet's definitions, as little-endian 32-bit floats, one vector after another.

Usage: embed.py FILE COUNT

The order is random but fixed. A file that is too short is continued.
"""

import random
import sys
from pathlib import Path

import numpy as np
import onnxruntime
from huggingface_hub import hf_hub_download
from numpy.typing import NDArray
from tokenizers import Padding, Tokenizer

MODEL = "Xenova/all-MiniLM-L6-v2"
DIMENSIONS = 384
WORDNET = Path("/usr/share/wordnet")
TEXTS_PER_WRITE = 2000
TEXTS_PER_BATCH = 16


def definitions() -> list[str]:
    """The distinct definitions, without their quoted examples."""
    lines = (line for path in WORDNET.glob("data.*") for line in path.read_text().splitlines())
    texts = sorted({line.split(" | ")[1].split('; "')[0].strip() for line in lines if " | " in line})
    random.Random(0).shuffle(texts)
    return texts


class Model:
    def __init__(self) -> None:
        tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json"))
        tokenizer.padding = Padding()
        self.tokenizer = tokenizer.compile()
        options = onnxruntime.SessionOptions()
        options.intra_op_num_threads = 1
        weights = hf_hub_download(MODEL, "onnx/model_quantized.onnx")
        self.session = onnxruntime.InferenceSession(weights, options)

    def embed(self, texts: list[str]) -> NDArray[np.float32]:
        """Unit vectors. Texts of similar length share a batch, so that little of it is padding."""
        order = np.argsort([len(self.tokenizer.encode(text).ids) for text in texts], kind="stable")
        vectors = np.empty((len(texts), DIMENSIONS), np.float32)
        for start in range(0, len(texts), TEXTS_PER_BATCH):
            batch = order[start : start + TEXTS_PER_BATCH]
            encoded = list(self.tokenizer.encode_batch([texts[index] for index in batch]))
            ids = np.array([text.ids for text in encoded])
            mask = np.array([text.attention_mask for text in encoded])
            inputs = {"input_ids": ids, "attention_mask": mask, "token_type_ids": np.zeros_like(ids)}
            sums = (self.session.run(None, inputs)[0] * mask[:, :, None]).sum(axis=1)
            vectors[batch] = sums / np.linalg.norm(sums, axis=1, keepdims=True)
        return vectors


def main(path: Path, count: int) -> None:
    with path.open("ab") as file:
        done = file.tell() // (4 * DIMENSIONS)
        if done >= count:
            return
        file.truncate(done * 4 * DIMENSIONS)
        texts = definitions()[:count]
        if len(texts) < count:
            sys.exit(f"{WORDNET} has {len(texts)} definitions, fewer than {count}. Is wordnet-base installed?")
        model = Model()
        for start in range(done, count, TEXTS_PER_WRITE):
            file.write(model.embed(texts[start : start + TEXTS_PER_WRITE]).astype("<f4").tobytes())


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]))
