// Tests that the users of both CLIs learn about labels without effect.
// test/agent/api/label-places.test.ts tries every label in every place.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { waitFor } from '../../support/wait.ts'
import { openOneNode, shell } from '../support/one-node.ts'

const node = await openOneNode(t)
const { agent } = node
const label = ['--label', 'Skep.host=a.lan']
const warning = /The label Skep.host has no effect on .*: did you mean skep.host/
const file = join(node.lab.directory, 'stack.yml')
writeFileSync(
  file,
  JSON.stringify({
    services: { web: { image: shell, volumes: ['files:/data'] } },
    networks: { default: { labels: { 'skep.dns': 'all' } } },
    volumes: { files: {}, spare: { labels: { 'skep.volume.copies': '2' } } },
  }),
)

t.test("Skep's CLI prints the warning of each kind of object", async (t) => {
  for (const command of [
    ['volume', 'create', ...label, 'own'],
    ['network', 'create', ...label, 'local'],
    ['network', 'create', '--driver', 'overlay', ...label, 'overlay'],
    ['config', 'create', ...label, 'settings', file],
    ['container', 'run', '--rm', ...label, shell, 'true'],
    ['token', 'create', ...label, 'edge'],
  ]) {
    t.match(await agent.cli(...command), { code: 0, stderr: warning }, command.join(' '))
  }
  t.match(await agent.cli('stack', 'diff', '-c', file, 'shop'), {
    stderr: /stack.yml.* no effect on volume spare.* no effect on network shop_default/s,
  })
})

t.test("Skep's CLI explains a rejected label and a local network", async (t) => {
  const create = (...flags: string[]) => agent.cli('service', 'create', '--detach', ...flags, shell)
  t.match(await create('--label', 'skep.domain=a.lan'), {
    code: 1,
    stderr: /^label skep.domain: .* did you mean skep.host\?/m,
  })
  t.match(await create('--network', 'local'), { code: 1, stderr: /--driver overlay local/ })
})

t.test("the status has the warnings that Docker's CLI does not print", async (t) => {
  t.match(await node.docker('create', ...label, shell, 'true'), { code: 0, stderr: warning })
  await node.must('volume', 'create', '--label', 'skep.backup.schedule=@daily', 'data')
  await node.must('node', 'update', '--label-add', 'skep.link=metered', 'n1')
  const describe = async (): Promise<string> =>
    (await agent.cli('status')).stdout.replace(/\s+/g, ' ')
  await waitFor({ what: 'the note about the volume', timeoutMs: 60_000, describe }, async () =>
    (await describe()).includes('skep.backup.schedule has no effect on volume data'),
  )
  t.match(await describe(), 'skep.link has no effect on node n1: it belongs on the cluster')
})

t.test(
  "a change to a stack's service warns about the next deployment and two writers",
  async (t) => {
    await agent.mustCli('stack', 'deploy', '--detach', '-c', file, 'shop')
    t.match(await agent.cli('service', 'update', '--detach', '--label-add', 'a=b', 'shop_web'), {
      stderr: /The next deployment of stack shop/,
    })
    t.match(await agent.cli('service', 'scale', '--detach', 'shop_web=2'), {
      stderr: /two writers/,
    })
  },
)
