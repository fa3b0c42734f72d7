"""The parts of following_test.py."""
