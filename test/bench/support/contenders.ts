// Starts the two systems that benchmarks compare: the built agent on its own engine, and a
// single-node Swarm on another engine of the same version. Both are in the same lab and have the
// same images.

import { existsSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { daemonEnvironment } from '../../../agent/daemon/service-unit.ts'
import { type Agent, startAgent } from '../../support/agent.ts'
import { type Engine, startEngine } from '../../support/engine.ts'
import { importImage, webImage } from '../../support/images/images.ts'
import { type Host, type Lab, openLab } from '../../support/lab.ts'
import { SwarmClient } from './swarm-client.ts'

export interface Contender {
  readonly name: 'ours' | 'swarm'
  readonly host: Host
  readonly engine: Engine
  readonly client: SwarmClient
  /** The path of the contender's API socket. */
  readonly socket: string
}

export interface Contenders {
  readonly lab: Lab
  readonly ours: Contender & { readonly agent: Agent }
  readonly swarm: Contender
}

export const pageImage = 'nigelpoulton/ddd-web:1.0'
export const pageImageNew = 'nigelpoulton/ddd-web:2.0'

// Node would load these certificates at every start, in a background thread. That costs 2 ms and
// 1.5 MB, which a real service would not pay.
delete process.env['NODE_EXTRA_CA_CERTS']

/**
 * Returns the executable to measure, which is AGENT_BIN or dist/agent. Throws if the file is
 * missing.
 */
export function builtAgent(): string {
  const path = resolve(process.env['AGENT_BIN'] || join(import.meta.dirname, '../../../dist/agent'))
  if (!existsSync(path)) throw new Error(`${path} is missing: run make build first`)
  return path
}

/** Starts both contenders, runs the benchmark, and removes the lab. */
export async function withContenders(bench: (ring: Contenders) => Promise<void>): Promise<void> {
  const lab = await openLab({ hosts: 2 })
  try {
    const ours = await startOurs(lab.host(0))
    const swarm = await startSwarm(lab.host(1))
    await bench({ lab, ours, swarm })
    ours.client.close()
    swarm.client.close()
  } finally {
    lab.close()
  }
}

/** Starts a single-node cluster on the host with the built agent. */
export async function startOurs(host: Host): Promise<Contenders['ours']> {
  const engine = await startEngineWithPages(host)
  const env = daemonEnvironment
  const agent = await startAgent(host, { engine, command: [builtAgent()], env })
  const client = new SwarmClient({ socket: agent.socket })
  await client.init(host.address)
  return { name: 'ours', host, engine, agent, client, socket: agent.socket }
}

async function startSwarm(host: Host): Promise<Contender> {
  const engine = await startEngineWithPages(host)
  const client = new SwarmClient({ socket: engine.socket })
  await client.init(host.address)
  return { name: 'swarm', host, engine, client, socket: engine.socket }
}

async function startEngineWithPages(host: Host): Promise<Engine> {
  const engine = await startEngine(host)
  for (const tag of ['1.0', '2.0']) await importImage(engine, webImage(tag))
  return engine
}
