"""Stock Faust agent that appends each number of a topic to the file `seen` in FOLDER, and takes STEP_S for each.

APP, ADDRESS, TOPIC, FOLDER and STEP_S come from the environment.
"""

import asyncio
import os
from pathlib import Path

import faust

FOLDER = Path(os.environ["FOLDER"])

app = faust.App(os.environ["APP"], broker=f"kafka://{os.environ['ADDRESS']}", datadir=FOLDER)


@app.agent(app.topic(os.environ["TOPIC"]))
async def note_numbers(numbers):
    async for number in numbers:
        await asyncio.sleep(float(os.environ["STEP_S"]))
        with (FOLDER / "seen").open("a") as file:
            print(number, file=file)


if __name__ == "__main__":
    app.main()
