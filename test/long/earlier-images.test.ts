// Tests that nodes run exactly an earlier image while its registry refuses connections or hangs, as
// a rollback requires. The manager has the image, but the image's name now refers to a newer version.
// One worker of each runtime must get the image from the manager.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { type Agent, startAgent } from '../support/agent.ts'
import { startEngine } from '../support/engine.ts'
import { importImage, webImage } from '../support/images/images.ts'
import { openLab } from '../support/lab.ts'
import { waitFor } from '../support/wait.ts'
import { switchAddress } from '../support/web/pebble.ts'

const timeoutMs = 180_000
const address = `${switchAddress}:5000`
const publisher = join(import.meta.dirname, '../support/programs/publish-image.program.ts')

for (const runtime of ['built-in', 'docker', 'containerd'] as const) {
  await t.test(`a manager with the ${runtime} image store provides earlier images`, async (t) => {
    const lab = await openLab({ hosts: 3 })
    t.teardown(() => lab.close())
    const file = join(lab.directory, 'registry.yml')
    const storage = { filesystem: { rootdirectory: join(lab.directory, 'registry') } }
    writeFileSync(file, JSON.stringify({ version: 0.1, storage, http: { addr: address } }))
    const registry = lab.startOnSwitch('registry', ['docker-registry', 'serve', file])
    const start = async (index: number, store: typeof runtime): Promise<Agent> => {
      const [host, flags] = [lab.host(index), ['--insecure-registry', address]]
      if (store === 'built-in') return startAgent(host, { flags, env: { NO_PROXY: switchAddress } })
      const config = { features: { 'containerd-snapshotter': store === 'containerd' } }
      return startAgent(host, { engine: await startEngine(host, { flags, config }) })
    }
    const [manager, ...workers] = await Promise.all([
      start(0, runtime),
      start(1, 'docker'),
      start(2, 'built-in'),
    ])
    await manager.mustCli('init', '--acme', 'off')
    const token = await manager.mustCli('token', 'worker', '-q')
    for (const worker of workers) await worker.mustCli('join', token)
    await waitFor({ what: 'the registry', timeoutMs }, async () =>
      registry.log().includes('listening'),
    )

    /** The tasks start when their node gets a label, so the service keeps its image ID. */
    const create = (name: string, ...image: readonly string[]): Promise<string> =>
      manager.mustCli(
        ...['service', 'create', '--detach', '--mode=global', `--name=${name}`],
        ...[`--constraint=node.labels.case==${name}`, ...image, '/start.sh'],
      )
    const publish = async (tag: string, version: string): Promise<void> => {
      const command = [process.execPath, publisher, address, tag, version]
      t.match(await manager.host.run(command, timeoutMs), { code: 0 })
      await manager.mustCli('image', 'pull', `${address}/shop:${tag}`)
    }
    const faults = { hangs: 'SIGSTOP', refuses: 'SIGKILL' } as const
    for (const fault of Object.keys(faults)) {
      await publish(fault, `digest-${fault}`)
      await create(`digest-${fault}`, `${address}/shop:${fault}`)
      await publish(fault, 'newer')
      for (const [kind, domain] of Object.entries({ loaded: address, pushed: 'localhost' })) {
        const [name, repository] = [`${kind}-${fault}`, `${domain}/${kind}`]
        await importImage(manager, { ...webImage(name, repository), tag: fault })
        await create(name, '--no-resolve-image', `${repository}:${fault}`)
        await importImage(manager, { ...webImage('newer', repository), tag: fault })
      }
    }

    for (const [fault, signal] of Object.entries(faults)) {
      registry.signal(signal)
      for (const name of ['digest', 'loaded', 'pushed'].map((kind) => `${kind}-${fault}`)) {
        for (const node of ['n1', 'n2', 'n3'])
          await manager.mustCli('node', 'update', `--label-add=case=${name}`, node)
        const describe = () => manager.mustCli('service', 'ps', '--no-trunc', name)
        const versions = await waitFor(
          { what: `3 tasks of ${name}`, timeoutMs, describe },
          async () => {
            const { body } = await manager.request({ path: `/services/${name}/logs?stdout=1` })
            const found = body.match(/\S+(?= listening)/g)
            return found?.length === 3 ? found : undefined
          },
        )
        t.same(versions, [name, name, name], `every node runs the earlier image of ${name}`)
      }
      if (fault !== 'hangs') continue
      for (const worker of workers)
        t.notOk(
          worker.log().includes('image.pull-failed'),
          'no task waited until its pull timed out',
        )
    }
  })
}
