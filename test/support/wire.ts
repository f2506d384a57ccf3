// Adds delay, loss and a rate limit to the link of a lab host (wire.program.ts), for kernels
// without netem.
//
//   const wire = await wireHost(lab.host(1), { delayMs: 10, loss: 0.01, megabitsPerSecond: 200 })
//
// The simulated link replaces the host's connection to the switch. Addresses and routes stay the
// same.

import { type ChildProcess, spawn, spawnSync } from 'node:child_process'
import { join } from 'node:path'
import type { Host } from './lab.ts'

export interface WireOptions {
  readonly ends: readonly {
    readonly namespace: string
    readonly name: string
    readonly mac?: string
  }[]
  /** The one-way delay. */
  readonly delayMs: number
  /** The probability of packet loss in each direction, from 0 to 1. */
  readonly loss: number
  readonly mtu?: number
  /** The rate limit. By default, the rate is unlimited. */
  readonly megabitsPerSecond?: number
  /** The number of packets that can wait for a saturated link. Further packets are dropped. */
  readonly queuePackets?: number
  readonly seed?: number
}

export interface Wire {
  readonly cut: () => void
}

const program = join(import.meta.dirname, 'programs/wire.program.ts')

/**
 * Creates two TAP devices, which are initially down, and starts the link between them. `cut` stops
 * the link.
 */
export async function startWire(options: WireOptions): Promise<Wire> {
  const child: ChildProcess = spawn(
    process.execPath,
    ['--disable-warning=ExperimentalWarning', program, JSON.stringify(options)],
    { stdio: ['ignore', 'pipe', 'inherit'] },
  )
  process.once('exit', () => child.kill('SIGKILL'))
  await new Promise<void>((resolve, reject) => {
    child.stdout?.once('data', () => resolve())
    child.once('exit', (code) => reject(new Error(`the wire program exited with ${code}`)))
  })
  // The child exits with this process, and must not keep this process alive.
  child.stdout?.destroy()
  child.unref()
  return { cut: () => void child.kill('SIGKILL') }
}

/** Connects a lab host to the switch through a simulated link. */
export async function wireHost(host: Host, quality: Omit<WireOptions, 'ends'>): Promise<Wire> {
  const own = host.namespace
  const middle = host.lab.namespace('sw')
  const port = `p${host.name.slice(1)}`
  const isFar = host.address.startsWith('10.98.')
  const gateway = isFar ? '10.98.0.1' : '10.99.0.1'
  ip('-n', own, 'link', 'del', 'eth0')
  const wire = await startWire({
    ...quality,
    ends: [
      { namespace: own, name: 'eth0' },
      { namespace: middle, name: port },
    ],
  })
  ip('-n', middle, 'link', 'set', port, 'master', isFar ? 'br1' : 'br0', 'up')
  ip('-n', own, 'addr', 'add', `${host.address}/24`, 'dev', 'eth0')
  ip('-n', own, 'addr', 'add', `${host.address6}/64`, 'dev', 'eth0', 'nodad')
  ip('-n', own, 'link', 'set', 'eth0', 'up')
  ip('-n', own, 'route', 'replace', 'default', 'via', gateway)
  return wire
}

function ip(...args: readonly string[]): void {
  const ended = spawnSync('ip', args, { encoding: 'utf8' })
  if (ended.status !== 0) throw new Error(`ip ${args.join(' ')}: ${ended.stderr}`)
}
