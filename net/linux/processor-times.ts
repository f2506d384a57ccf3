// Parses the CPU times since boot from the "cpu" lines of /proc/stat (proc_stat(5)).

/**
 * USER_HZ, the number of ticks per second in the kernel's CPU times. The value is the same on all
 * supported architectures.
 */
export const ticksPerSecond = 100

/**
 * The totals over all processors. Time stolen by the hypervisor counts as neither busy nor idle.
 */
export interface ProcessorTimes {
  readonly count: number
  readonly busySeconds: number
  /** The idle time, including the time spent waiting for I/O. */
  readonly idleSeconds: number
}

/** Returns undefined if the text does not start with a "cpu" line. */
export function parseProcessorTimes(stat: string): ProcessorTimes | undefined {
  const ticks = /^cpu +(.*)/.exec(stat)?.[1]?.split(' ').map(Number)
  if (ticks === undefined) return undefined
  const [user = 0, nice = 0, system = 0, idle = 0, iowait = 0, irq = 0, softirq = 0] = ticks
  return {
    count: stat.match(/^cpu\d/gm)?.length ?? 1,
    busySeconds: (user + nice + system + irq + softirq) / ticksPerSecond,
    idleSeconds: (idle + iowait) / ticksPerSecond,
  }
}
