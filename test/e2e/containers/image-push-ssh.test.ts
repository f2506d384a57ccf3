// Tests `agent image push` over real SSH to a real agent. Each SSH login may prompt the user for a
// password or a touch of a security key, so a push must log in only once, however many requests it
// makes.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { run } from '../../../scripts/process.ts'
import { agentCommand, startAgent } from '../../support/agent.ts'
import { startEngine } from '../../support/engine.ts'
import { configOf, digestOf, savedImage } from '../../support/images/image-store.ts'
import { tarOf } from '../../support/images/tar.ts'
import { openLab } from '../../support/lab.ts'
import { prepareSsh } from '../../support/ssh.ts'

const lab = await openLab({ hosts: 2 })
t.teardown(() => lab.close())
const agents = {
  without: await startAgent(lab.host(0)),
  with: await startAgent(lab.host(1), { engine: await startEngine(lab.host(1)) }),
}
const ssh = prepareSsh(t)
// Images over 32 MB are sent in parts. The size is measured before compression, so zeros are
// sufficient.
const base = tarOf([{ path: 'base', content: new Uint8Array(34_000_000) }])

for (const [kind, agent] of Object.entries(agents)) {
  await t.test(`a push to a manager ${kind} Docker needs only one SSH login`, async (t) => {
    await agent.mustCli('init')
    const path = join(lab.directory, 'web.tar')
    const [program = '', ...rest] = agentCommand()
    const words = [
      ...rest,
      '--host',
      agent.url.replace('unix://', ssh.url),
      'image',
      'push',
      '-i',
      path,
    ]
    for (const [name, missingCount] of [
      ['web:1', 2],
      ['web:2', 1],
    ] as const) {
      const layers = [base, tarOf([{ path: 'version', content: name }])]
      writeFileSync(path, savedImage({ layers, names: [name] }))
      const before = ssh.countLogins()
      const { code, stdout, stderr } = await run(program, words, { timeoutMs: 90_000 })
      t.strictSame([code, stderr], [0, ''])
      t.equal(stdout.match(/: Pushed$/gm)?.length, missingCount, 'layers that were sent')
      t.equal(ssh.countLogins() - before, 1, 'logins')
      const id = await agent.mustCli('image', 'inspect', '--format', '{{.Id}}', name)
      t.equal(id, digestOf(configOf(layers)))
    }
  })
}
