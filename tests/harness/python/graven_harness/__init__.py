"""What the test scripts and the measuring scripts share. It needs only the standard library of Python 3.15.

Python looks for packages in the directory of the script. So each directory of scripts has a relative symbolic link to
this one, which works from any working directory and in any virtual environment. For a new directory of scripts:

    ln -sr tests/harness/python/graven_harness DIRECTORY/

An import from below tests/ sets the variables of `environment`. The measuring scripts keep those of their caller.
"""

import os
from pathlib import Path

from .environment import TEST_ENV
from .paths import REPOSITORY

if REPOSITORY / "tests" in Path(__file__).parents[1].resolve().parents:
    os.environ.update(TEST_ENV)
