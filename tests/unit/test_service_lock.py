"""One of several processes has the lock to run an application's service."""

import os
from pathlib import Path

from supervisor.service.attached.service_lock import ServiceLock
from supervisor.settings import Settings
from tests.support.forking import in_new_interpreter
from tests.support.waiting import wait_until


def test_one_process_holds_the_lock_and_the_next_takes_it_over(tmp_path: Path) -> None:
    settings = Settings(run_dir=tmp_path)
    first, second = ServiceLock(settings), ServiceLock(settings)

    assert first.try_acquire()
    assert first.try_acquire(), "it keeps the lock when its service starts again"
    assert not second.try_acquire()
    assert not second.is_holder_ready()
    first.mark_ready()
    assert second.is_holder_ready()

    first.release()
    assert second.try_acquire()
    assert not first.is_holder_ready(), "the next service has not started yet"
    second.release()
    assert list(tmp_path.iterdir()) == []


def test_files_of_killed_processes_are_removed(tmp_path: Path) -> None:
    (tmp_path / "application-41-of-a-killed-one").touch()
    living, lock = (ServiceLock(Settings(run_dir=tmp_path, handlers=name)) for name in ("shop", "mail"))
    assert living.try_acquire()
    assert lock.try_acquire()
    assert len(list(tmp_path.iterdir())) == 2
    lock.release()
    living.release()


def test_other_settings_are_another_service(tmp_path: Path) -> None:
    locks = [ServiceLock(Settings(run_dir=tmp_path, handlers=name)) for name in ("shop", "mail")]
    assert all(lock.try_acquire() for lock in locks)
    for lock in locks:
        lock.release()


@in_new_interpreter
def test_a_forked_child_does_not_hold_the_lock(tmp_path: Path) -> None:
    """As the processes of a pool that outlive a killed application."""
    settings = Settings(run_dir=tmp_path)
    first = ServiceLock(settings)
    assert first.try_acquire()
    reader, writer = os.pipe()
    if (child := os.fork()) == 0:
        os.close(writer)
        os.read(reader, 1)  # until the test is over
        os._exit(0)
    os.close(reader)
    try:
        assert first._fd is not None
        os.close(first._fd)  # as the kernel does after a death
        wait_until(ServiceLock(settings).try_acquire, 5, "the child has closed the file")
    finally:
        os.close(writer)
        os.waitpid(child, 0)


def test_without_a_place_for_the_lock_file_each_process_has_a_service(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    settings = Settings(run_dir=tmp_path / "file" / "below")
    assert ServiceLock(settings).try_acquire()
    assert ServiceLock(settings).try_acquire()
