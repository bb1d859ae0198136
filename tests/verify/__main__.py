"""Run every check and test that has not passed for these files yet."""

import argparse
import fcntl
import sys
from pathlib import Path

from tests.upgrade.releases import has_history
from tests.verify.parts import PARTS
from tests.verify.runner import Runner, SourceChanged


def main() -> None:
    parser = argparse.ArgumentParser(prog="make verify ARGS=", description=__doc__)
    parser.add_argument("--only", nargs="+", default=(), choices=[part.name for part in PARTS], help="run these parts")
    parser.add_argument("--skipped", action="store_true", help="also run the tests that were skipped earlier")
    parser.add_argument("--summary", action="store_true", help="only show the record")
    parser.add_argument("--plan", action="store_true", help="only show the parts and the test files that would run")
    options = parser.parse_args()
    if not has_history():
        sys.exit(
            "make verify needs a git clone with the earlier releases. In a shallow one, run: git fetch --unshallow"
        )
    runner = Runner(Path(__file__).parents[2], PARTS)
    try:
        with runner.record.directory.with_name("lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            if options.summary:
                runner.keep_earlier_results()
            elif options.plan:
                if not runner.print_plan(options.only, skipped_too=options.skipped):
                    sys.exit("Some tests could not be collected.")
            elif not runner.run(options.only, skipped_too=options.skipped):
                sys.exit(f"Some parts have failed. The logs of failed tests are in {runner.record.directory}.")
    except BlockingIOError:
        if not options.summary:
            sys.exit("make verify is already running in this clone.")
    except SourceChanged as error:
        sys.exit(f"{error} See `git status`, and run make verify again.")
    except KeyboardInterrupt:
        sys.exit("Interrupted. Run make verify again to resume.")
    finally:
        if not options.plan:
            print(f"\n{runner.summary()}", flush=True)


if __name__ == "__main__":
    main()
