// Lists the log drivers and volume types that the built-in runtime supports.

/** The log drivers that only write the container's own log files, or discard the output. */
export const localLogDrivers: readonly string[] = ['json-file', 'local', 'none']

/** The log drivers that also send each line to a log server. */
export const forwardingLogDrivers: readonly string[] = ['journald', 'syslog']

export const logDrivers: readonly string[] = [...localLogDrivers, ...forwardingLogDrivers].sort()

/**
 * The volume drivers. As in Docker, the `local` driver passes its options `type`, `device` and `o`
 * to mount(2). It therefore supports bind mounts and every file system of the node's kernel, such
 * as tmpfs, NFS and CIFS.
 */
export const volumeDrivers: readonly string[] = ['local']
