// Interrupts copies into and out of a container on each runtime.

import { once } from 'node:events'
import { request } from 'node:http'
import t from 'tap'
import { agentCommand, startAgent } from '../../support/agent.ts'
import { mustDocker } from '../../support/docker-cli.ts'
import { startEngine } from '../../support/engine.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { tarOf } from '../../support/images/tar.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

const lab = await openLab({ hosts: 2 })
t.teardown(() => lab.close())
const engine = await startEngine(lab.host(1))
const agents = await Promise.all([startAgent(lab.host(0)), startAgent(lab.host(1), { engine })])
/** The file is larger than all buffers on its way, so a finished write shows that it is being read. */
const sizeBytes = 16_000_000
const archive = tarOf([{ path: 'file', content: 'x'.repeat(sizeBytes) }])

for (const agent of agents) {
  const host = agent.url
  const inside = (script: string): Promise<string> =>
    mustDocker({ host }, 'exec', 'box', 'sh', '-c', script)

  t.test(`an interrupted upload to ${agent.host.name} keeps the old file`, async (t) => {
    await importImage(agent, shellImage('shell'))
    await mustDocker({ host }, 'run', '-d', '--name', 'box', 'shell:1', 'sleep', '1000')
    await inside('mkdir /data && echo old >/data/file')
    const path = '/containers/box/archive?path=/data'
    const upload = request({ socketPath: agent.socket, method: 'PUT', path })
    await new Promise((resolve) => upload.write(archive.subarray(0, sizeBytes), resolve))
    await once(upload.destroy(), 'error')
    const what = 'the removal of the partial file'
    await waitFor({ what, timeoutMs: 30_000 }, async () => (await inside('ls -A /data')) === 'file')
    t.equal(await inside('head -c 9 /data/file'), 'old')
    await mustDocker({ host, input: archive }, 'cp', '-', 'box:/data')
    t.equal(await inside('wc -c </data/file'), String(sizeBytes))
  })

  t.test(`an interrupted download from ${agent.host.name} keeps the old file`, async (t) => {
    await inside('truncate -s 2G /data/file')
    const script = `mkdir "$0" && cd "$0" && echo old >file
      "$@" container cp box:/data/file file &
      until [ -n "$(find . -size +9k)" ]; do sleep 0.01; done
      kill $!; wait $!; echo $? $(ls -A) $(head -c 9 file)`
    const words = [`${agent.host.directory}/out`, ...agentCommand(), '-H', host]
    t.equal((await agent.host.run(['sh', '-c', script, ...words])).stdout, '143 file old\n')
  })
}
