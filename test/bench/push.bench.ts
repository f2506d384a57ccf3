// Measures pushing a new version of a 200 MB image from a machine with Docker to a node, without a
// registry. One layer of 8 MB has changed. The baseline is `docker push` of the same image to a
// local registry, and each round runs both.
//
// Docker compresses a layer that it has never pushed or pulled, and remembers the result. Each side
// therefore has its own layers, so that neither profits from the other's work. PUSH_ROUNDS sets the
// number of versions after the second.
//
// Equal time is out of reach: the fastest way to get one layer out of Docker is a `docker push`, and
// the node then also unpacks the layer.

import { randomBytes } from 'node:crypto'
import { agentCommand, startAgent } from '../support/agent.ts'
import { mustDocker } from '../support/docker-cli.ts'
import { startEngine } from '../support/engine.ts'
import { savedImage } from '../support/images/image-store.ts'
import { startRegistry } from '../support/images/registry.ts'
import { tarOf } from '../support/images/tar.ts'
import { openLab } from '../support/lab.ts'
import { type Measurement, median, printMeasurements } from './support/measurements.ts'

const rounds = Number(process.env['PUSH_ROUNDS'] ?? 5)
const layerOf = (megabytes: number): Uint8Array =>
  tarOf([{ path: `file-${megabytes}`, content: randomBytes(megabytes * 1_000_000) }])
const bases = { ours: [100, 60, 32].map(layerOf), docker: [100, 60, 32].map(layerOf) }

const lab = await openLab({ hosts: 2 })
try {
  const [client, node] = [lab.host(0), lab.host(1)]
  const engine = await startEngine(client)
  await startRegistry(client)
  const agent = await startAgent(node)
  await agent.mustCli('init')
  const host = `unix://${engine.socket}`

  const time = async (act: () => Promise<unknown>): Promise<number> => {
    const startedAtMs = performance.now()
    await act()
    return performance.now() - startedAtMs
  }
  const push = async (name: string): Promise<void> => {
    const words = ['--host', agent.url, 'image', 'push', '--from', host, name]
    const ended = await client.run([...agentCommand(), ...words], 120_000)
    if (ended.code !== 0) throw new Error(`agent image push: ${ended.stderr}`)
  }
  const build = async (side: keyof typeof bases, round: number): Promise<string> => {
    const name = `127.0.0.1:5000/${side}/web:${round}`
    const input = savedImage({ layers: [...bases[side], layerOf(8)], names: [name] })
    await mustDocker({ host, input }, 'load')
    return name
  }
  const times: { readonly ours: number; readonly docker: number }[] = []
  for (let round = 0; round < rounds + 2; round++) {
    const names = { ours: await build('ours', round), docker: await build('docker', round) }
    const ours = await time(() => push(names.ours))
    const docker = await time(() => mustDocker({ host }, 'push', names.docker))
    times.push({ ours, docker })
  }
  const row = (what: string, rows: typeof times): Measurement => ({
    what,
    value: median(rows.map(({ ours }) => ours)) / 1000,
    unit: 's',
    beside: { name: 'docker push', value: median(rows.map(({ docker }) => docker)) / 1000 },
  })
  printMeasurements('an image of 200 MB pushed', [
    row('first push', times.slice(0, 1)),
    row('second version, base layers never in a registry', times.slice(1, 2)),
    { ...row('later versions, 8 MB changed', times.slice(2)), budget: { of: 'ratio', max: 1 } },
  ])
} finally {
  lab.close()
}
