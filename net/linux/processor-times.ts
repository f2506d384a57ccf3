// What the processors of this machine have done since its start: the lines "cpu" of /proc/stat (proc_stat(5)). Pure.

/** USER_HZ: what the kernel counts times in, wherever we run. */
export const ticksPerSecond = 100

/** Of all processors together. What the hypervisor has taken is neither of the two. */
export interface ProcessorTimes {
  readonly count: number
  readonly busySeconds: number
  /** With the time in which a disk was waited for. */
  readonly idleSeconds: number
}

/** Undefined for a text without such lines. */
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
