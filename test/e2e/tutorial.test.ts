// Runs the tutorial and the README's quick start on lab machines, as a reader would type them.
//
// The pages are the test's input, in the format that support/manual-page.ts describes.
//
// The lab has no registry, so the nginx images are stand-ins. `sudo` and `make` are stand-ins too,
// because the test already runs as root and the executable is already built.

import { mkdirSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { freshAgent } from '../../scripts/build/fresh-agent.ts'
import { openStage, type Stage } from '../../scripts/demo/stage.ts'
import { savedImage } from '../support/images/image-store.ts'
import { imageArchive } from '../support/images/images.ts'
import type { Host } from '../support/lab.ts'
import { parseSteps, runCommand } from './support/manual-page.ts'

const root = join(import.meta.dirname, '../..')
/** Commands that change nothing. They are repeated until the cluster has reached the shown state. */
const readOnly = /^(curl |sudo agent (status|\w+ (ls|ps|services|logs))\b)/

const nginxScript = `#!/bin/sh
html=/usr/share/nginx/html
mkdir -p $html
[ -e $html/index.html ] || echo '<title>Welcome to nginx!</title>' > $html/index.html
trap 'exit 0' TERM
httpd -f -p 80 -h $html & wait
`

const agentPath = await freshAgent()
t.jobs = 2

t.test('the commands of the tutorial succeed and print what the page shows', (t) =>
  followPage(t, readFileSync(join(root, 'docs/getting-started.md'), 'utf8')),
)

t.test("the commands of the README's quick start succeed", (t) => {
  const sections = readFileSync(join(root, 'README.md'), 'utf8').split(/^## /m)
  return followPage(t, sections.find((section) => section.startsWith('Quick start')) ?? '')
})

async function followPage(t: Test, page: string): Promise<void> {
  const steps = parseSteps(page)
  const machines = steps.flatMap((step) => (step.type === 'command' ? [step.machine] : []))
  t.ok(machines.length > 0, 'the page has commands')
  const stage = await openStage(agentPath, { hosts: Math.max(1, ...machines), farHosts: 0 })
  t.teardown(() => stage.close())
  await Promise.all(stage.hosts.map(prepareMachine))
  let token = 'TOKEN'
  for (const step of steps) {
    if (step.type === 'file') {
      writeFileSync(join(stage.host().directory, 'home', step.name), step.content)
      continue
    }
    const command = { ...step, text: step.text.replace('TOKEN', token) }
    const output = await runCommand(stage, command, readOnly)
    t.pass(`n${step.machine}$ ${step.text}`)
    token = /SWMTKN-\S+/.exec(output)?.[0] ?? token
    if (/\bagent init\b/.test(step.text)) await loadImages(stage, page)
  }
}

/** Gives the machine an empty /usr/local/bin, so that the page has to install `agent` there. */
async function prepareMachine(host: Host): Promise<void> {
  const path = (name: string): string => join(host.directory, name)
  mkdirSync(path('local-bin'))
  const { code, stderr } = await host.run(['mount', '--bind', path('local-bin'), '/usr/local/bin'])
  if (code !== 0) throw new Error(`cannot mount /usr/local/bin on ${host.name}: ${stderr}`)
  rmSync(path('bin/agent'))
  mkdirSync(path('home/dist'))
  for (const name of ['home/agent', 'home/dist/agent']) symlinkSync(agentPath, path(name))
  const standIns = {
    sudo: 'exec "$@"',
    make: `for target; do grep -q "^$target:" '${root}/Makefile' || exit 2; done`,
  }
  for (const [name, script] of Object.entries(standIns)) {
    writeFileSync(path(`bin/${name}`), `#!/bin/sh\n${script}\n`, { mode: 0o755 })
  }
}

/** Loads a stand-in for each nginx image on the page. Other nodes fetch them from the first node. */
async function loadImages(stage: Stage, page: string): Promise<void> {
  const files = [{ path: 'nginx', mode: 0o755, content: nginxScript }]
  const layers = [imageArchive({ name: 'nginx', tag: '', command: [], files })]
  const archive = join(stage.host().directory, 'image.tar')
  for (const name of new Set(page.match(/nginx:\d+\.\d+/g))) {
    const config = { Cmd: ['/nginx'], Labels: { name } }
    writeFileSync(archive, savedImage({ layers, names: [name], config }))
    const text = `agent image load --input ${archive}`
    await runCommand(stage, { type: 'command', machine: 1, text, shown: [] }, readOnly)
  }
}
