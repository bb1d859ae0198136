def left_out(release):
    return []
