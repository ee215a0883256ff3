"""Fits a line with PyTorch, in several ranks: torchrun --nproc-per-node 2 train.py ROWS

ROWS is Parquet with the columns `x` and `y`.
"""

from __future__ import annotations

import sys

import gristmill as gm
import numpy as np
import torch
from torch.utils.data import DataLoader, DistributedSampler

if __name__ == "__main__":
    torch.distributed.init_process_group("gloo")

    rows = gm.read_parquet(sys.argv[1])
    points = rows.map(lambda row: np.array([row["x"], row["y"]], np.float32)).to_sequence()
    sampler = DistributedSampler(points, drop_last=True)
    loader = DataLoader(points, batch_size=32, sampler=sampler, num_workers=2)

    model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(1, 1))
    optimizer = torch.optim.SGD(model.parameters(), lr=0.3)
    for epoch in range(3):
        sampler.set_epoch(epoch)
        for batch in loader:
            optimizer.zero_grad()
            predicted = model(batch[:, :1])
            loss = torch.nn.functional.mse_loss(predicted, batch[:, 1:])
            loss.backward()
            optimizer.step()

    print(f"y = {model.module.weight.item():.1f} x + {model.module.bias.item():.1f}")
    torch.distributed.destroy_process_group()
