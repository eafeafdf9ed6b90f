"""The command of this drill in the manuals up to version 0.6."""

import runpy

if __name__ == "__main__":
    runpy.run_module("drills.decoder_fuzz", run_name="__main__")
