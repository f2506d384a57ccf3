// Wires with delay, loss and a rate (wire.program.ts), for a lab on a kernel without netem.
//
//   const wire = await wireHost(lab.host(1), { delayMs: 10, loss: 0.01, megabitsPerSecond: 200 })
//
// The host's plug is pulled out of the switch and put on the wire's one end, the switch has its
// other; addresses and routes are as before.

import { type ChildProcess, spawn, spawnSync } from 'node:child_process'
import { join } from 'node:path'
import type { Host } from './lab.ts'

export interface WireOptions {
  readonly ends: readonly {
    readonly namespace: string
    readonly name: string
    readonly mac?: string
  }[]
  /** One way. */
  readonly delayMs: number
  /** 0 to 1, each way. */
  readonly loss: number
  readonly mtu?: number
  /** Without: as fast as it goes. */
  readonly megabitsPerSecond?: number
  /** What waits in front of a full wire; more is dropped. */
  readonly queuePackets?: number
  readonly seed?: number
}

export interface Wire {
  readonly cut: () => void
}

const program = join(import.meta.dirname, 'programs/wire.program.ts')

/** Makes the two TAPs and starts the wire between them; they are down. cut() ends it. */
export async function startWire(options: WireOptions): Promise<Wire> {
  const child: ChildProcess = spawn(
    process.execPath,
    ['--disable-warning=ExperimentalWarning', program, JSON.stringify(options)],
    { stdio: ['ignore', 'pipe', 'inherit'] },
  )
  process.once('exit', () => child.kill('SIGKILL'))
  await new Promise<void>((resolve, reject) => {
    child.stdout?.once('data', () => resolve())
    child.once('exit', (code) => reject(new Error(`the wire ended with ${code}`)))
  })
  // It ends with us, and does not keep us.
  child.stdout?.destroy()
  child.unref()
  return { cut: () => void child.kill('SIGKILL') }
}

/** Puts a host of a lab on a wire. */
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
