// Tests that a busy client on a published port takes nothing from a program's stop grace period.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { startAgent } from '../../support/agent.ts'
import { savedImage } from '../../support/images/image-store.ts'
import { imageArchive, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

const lab = await openLab({ hosts: 1 })
t.teardown(() => lab.close())
const host = lab.host(0)
const agent = await startAgent(host)
await agent.mustCli('swarm', 'init')
const image = 'localhost/store:1'
const archive = join(host.directory, 'image.tar')
writeFileSync(archive, savedImage({ layers: [imageArchive(shellImage())], names: [image] }))
await agent.mustCli('image', 'load', '--input', archive)

/** The program streams to its clients without a pause, and needs 3 s to shut down. */
const program = `
  trap 'sleep 3; echo "shut down cleanly"; exit 0' TERM
  nc -ll -p 5432 -e sh -c 'echo connected >/proc/1/fd/1; while echo row; do usleep 50000; done' &
  wait`

const cases = [
  { name: 'single', port: 5432, replicas: 1, drainTimeout: '1h' },
  { name: 'double', port: 5433, replicas: 2, drainTimeout: '3s' },
]

await Promise.all(
  cases.map(async ({ name, port, replicas, drainTimeout }) => {
    const flags = `--name ${name} --replicas ${replicas} --publish ${port}:5432 --update-monitor 1ms
      --stop-grace-period 5s --label skep.ingress.drain-timeout=${drainTimeout}`
    await agent.mustCli('service', 'create', ...flags.split(/\s+/), image, 'sh', '-c', program)
  }),
)

t.jobs = cases.length
for (const { name, port, replicas } of cases) {
  t.test(`each of ${replicas} tasks shuts down cleanly although a client is busy`, async (t) => {
    const logs = (): Promise<string> => agent.mustCli('service', 'logs', '--raw', name)
    // Without a monitoring period, the creation can finish before the port or the program listens.
    const curl = `curl -s --http0.9 -o /dev/null -w '%{size_download}' http://127.0.0.1:${port}`
    const script = `for _ in $(seq 300); do [ "$(${curl})" = 0 ] || break; sleep 0.2; done`
    const client = host.run(['sh', '-c', script])
    await waitFor({ what: 'the client', timeoutMs: 60_000 }, async () =>
      (await logs()).includes('connected'),
    )
    await agent.mustCli('service', 'update', '--force', name)
    t.equal((await logs()).match(/shut down cleanly/g)?.length, replicas)
    await client
  })
}
