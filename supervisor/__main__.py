"""`python -m supervisor` is the command `supervisor`."""

from supervisor.tools.cli.entry import main

if __name__ == "__main__":
    main()
