"""Removes an earlier build's SQL files, because a stale one would become part of the migration script."""

import shutil

from setuptools import setup

shutil.rmtree("build/lib/countersign/_sql", ignore_errors=True)
setup()
