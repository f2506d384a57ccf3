// Runs commands in containers while backups freeze those containers, on both runtimes.

import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { openVolumeCluster } from './support.ts'

const runtimes = ['embedded', 'docker'] as const
const cluster = await openVolumeCluster(t, runtimes)
const target = join(cluster.lab.directory, 'target')
mkdirSync(target)
const body = { Name: 'backup', Data: btoa(`RESTIC_REPOSITORY=${target}\nRESTIC_PASSWORD=test\n`) }
await cluster.agent(0).request({ method: 'POST', path: '/secrets/create', body })

/** A large file that changes all the time must be read again during each freeze. */
const writer = 'yes | head -c 150000000 >/data/log; while :; do echo >>/data/log; usleep 5000; done'

for (const [place, name] of runtimes.entries()) {
  t.test(`${name}: exec waits for the freeze of a backup`, async (t) => {
    await cluster.must(
      0,
      ...['service', 'create', '--detach', '--no-resolve-image', '--name', name],
      ...['--constraint', `node.hostname==n${place + 1}`, '--mount', `src=${name},dst=/data`],
      ...['--label', 'skep.volume.pause=1m', 'skep/shell:1', 'sh', '-c', writer],
    )
    await cluster.awaitRunning(name, 1)
    const outputs = new Set<string>()
    let isDone = false
    const repeatExec = async (): Promise<void> => {
      while (!isDone) {
        const { stdout, stderr } = await cluster.cli(0, 'exec', `${name}.1`, 'echo', 'ran')
        outputs.add(stdout + stderr)
      }
    }
    const clients = [repeatExec(), repeatExec()]
    try {
      for (let count = 0; count < 2; count++) await cluster.must(0, 'volume', 'backup', name)
    } finally {
      isDone = true
      await Promise.all(clients)
    }
    t.same([...outputs], ['ran\n'])
  })
}
