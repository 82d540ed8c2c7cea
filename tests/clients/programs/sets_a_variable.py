"""A module that sets a variable when it is imported, as many numerical libraries do."""

import os

os.environ["SET_BY_AN_IMPORT"] = "yes"
