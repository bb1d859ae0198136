"""`python -m supervisor` is the command `supervisor`."""

from supervisor.cli.entry import main

if __name__ == "__main__":
    main()
