"""Run the stages for one file, on a thread of its own.

Each file has a `follower`, which decides when its `working_copy` runs a round. A round prepares the file
(`preparation`), captures its changes (`reading`), signs them, and checks out the store's. `actions` has the order.
"""
