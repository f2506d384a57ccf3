// Measures pushing a new version of a 200 MB image from a machine with Docker to a node, without a
// registry. One layer of 8 MB has changed. The baseline is `docker push` of the same image to a
// local registry, and each round runs both.

import { randomBytes } from 'node:crypto'
import { run } from '../../scripts/process.ts'
import { agentCommand, startAgent } from '../support/agent.ts'
import { mustDocker } from '../support/docker-cli.ts'
import { startEngine } from '../support/engine.ts'
import { savedImage } from '../support/images/image-store.ts'
import { startRegistry } from '../support/images/registry.ts'
import { tarOf } from '../support/images/tar.ts'
import { openLab } from '../support/lab.ts'
import { median, printMeasurements } from './support/measurements.ts'

const rounds = 5
const layerOf = (megabytes: number): Uint8Array =>
  tarOf([{ path: `file-${megabytes}`, content: randomBytes(megabytes * 1_000_000) }])
const base = [100, 60, 32].map(layerOf)

const lab = await openLab({ hosts: 2 })
try {
  const [client, node] = [lab.host(0), lab.host(1)]
  const engine = await startEngine(client)
  await startRegistry(client)
  const agent = await startAgent(node)
  await agent.mustCli('init')
  const host = `unix://${engine.socket}`
  const [program = '', ...rest] = agentCommand()

  const time = async (act: () => Promise<unknown>): Promise<number> => {
    const startedAtMs = performance.now()
    await act()
    return performance.now() - startedAtMs
  }
  const push = async (name: string): Promise<void> => {
    const words = ['--host', agent.url, 'image', 'push', '--from', host, name]
    const ended = await run(program, [...rest, ...words], { timeoutMs: 120_000 })
    if (ended.code !== 0) throw new Error(`agent image push: ${ended.stderr}`)
  }
  const times: { readonly ours: number; readonly docker: number }[] = []
  for (let round = 0; round <= rounds; round++) {
    const name = `127.0.0.1:5000/shop/web:${round}`
    const input = savedImage({ layers: [...base, layerOf(8)], names: [name] })
    await mustDocker({ host, input }, 'load')
    const ours = await time(() => push(name))
    const docker = await time(() => mustDocker({ host }, 'push', name))
    times.push({ ours, docker })
  }
  const [first, ...next] = times
  printMeasurements('an image of 200 MB pushed', [
    {
      what: 'first push',
      value: (first?.ours ?? 0) / 1000,
      unit: 's',
      beside: { name: 'docker push', value: (first?.docker ?? 0) / 1000 },
    },
    {
      what: 'next version, 8 MB changed',
      value: median(next.map(({ ours }) => ours)) / 1000,
      unit: 's',
      beside: { name: 'docker push', value: median(next.map(({ docker }) => docker)) / 1000 },
    },
  ])
} finally {
  lab.close()
}
