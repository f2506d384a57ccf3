// Provides the machines of a reader who has just downloaded Skep, and follows a page of the manual there.
//
// The lab has no registry, so the images are loaded beforehand, and by default nginx is a stand-in.
// `sudo` and `make` are stand-ins too,
// because the test already runs as root and the executable is already built.

import { mkdirSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { join, resolve } from 'node:path'
import type { Test } from 'tap'
import { freshAgent } from '../../../scripts/build/fresh-agent.ts'
import { openStage, type Stage, type StagePlan } from '../../../scripts/demo/stage.ts'
import { savedImage } from '../../support/images/image-store.ts'
import { imageArchive } from '../../support/images/images.ts'
import type { Host } from '../../support/lab.ts'
import { parseSteps, runCommand } from './manual-page.ts'

const root = join(import.meta.dirname, '../../..')
/** Commands that change nothing. They are repeated until the cluster has reached the shown state. */
const readOnly = /^(curl |sudo agent (status|\w+ (ls|ps|services|logs))\b)/

const nginxScript = `#!/bin/sh
html=/usr/share/nginx/html
mkdir -p $html
[ -e $html/index.html ] || echo '<title>Welcome to nginx!</title>' > $html/index.html
trap 'exit 0' TERM
httpd -f -p 80 -h $html & wait
`

const agentPath = resolve(process.env['AGENT_BIN'] || (await freshAgent()))

export async function openReaderStage(t: Test, plan: StagePlan): Promise<Stage> {
  const stage = await openStage(agentPath, plan)
  t.teardown(() => stage.close())
  await Promise.all(stage.hosts.map(prepareMachine))
  return stage
}

/** Runs the commands of a page, and returns everything that they have printed. */
export async function followPage(
  t: Test,
  stage: Stage,
  page: string,
  archives: readonly Uint8Array[] = nginxStandIns(page),
): Promise<string> {
  const steps = parseSteps(page)
  t.ok(
    steps.some(({ type }) => type === 'command'),
    'the page has commands',
  )
  let token = 'TOKEN'
  let printed = ''
  /** The working directory on the first machine, below the home directory. */
  let directory = '.'
  for (const step of steps) {
    if (step.type !== 'command') {
      const path = join(stage.host().directory, 'home', directory, step.name)
      const old = step.type === 'edit' ? readFileSync(path, 'utf8') : ''
      if (step.type === 'edit') t.match(old, step.before, `${step.name} has the lines to change`)
      writeFileSync(
        path,
        step.type === 'edit' ? old.replace(step.before, step.after) : step.content,
      )
      continue
    }
    const command = { ...step, text: step.text.replace('TOKEN', token) }
    const output = await runCommand(stage, command, readOnly, step.machine === 1 ? directory : '.')
    directory = /\bcd ~\/(\S+)$/.exec(step.text)?.[1] ?? directory
    t.pass(`n${step.machine}$ ${step.text}`)
    printed += output
    token = /SWMTKN-\S+/.exec(output)?.[0] ?? token
    if (/\bagent init\b/.test(step.text)) await loadImages(stage, archives)
  }
  return printed
}

/** Gives the machine its own /srv, and its own /usr/bin and /usr/local/bin, where the page has to install `agent`. */
async function prepareMachine(host: Host): Promise<void> {
  const path = (name: string): string => join(host.directory, name)
  const mount = `cd "$0"; mkdir local-bin upper work; mount --bind local-bin /usr/local/bin
    mount -t overlay overlay /usr/bin -o "lowerdir=/usr/bin,upperdir=$0/upper,workdir=$0/work"
    rm -f /usr/bin/agent; mkdir -p srv; mount --bind srv /srv`
  const { code, stderr } = await host.run(['sh', '-ec', mount, host.directory])
  if (code !== 0) throw new Error(`cannot mount the programs of ${host.name}: ${stderr}`)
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

function nginxStandIns(page: string): readonly Uint8Array[] {
  const files = [{ path: 'nginx', mode: 0o755, content: nginxScript }]
  const layers = [imageArchive({ name: 'nginx', tag: '', command: [], files })]
  return [...new Set(page.match(/nginx:\d+\.\d+/g))].map((name) =>
    savedImage({ layers, names: [name], config: { Cmd: ['/nginx'], Labels: { name } } }),
  )
}

/** Loads the images on the first node, from which the other nodes fetch them. */
async function loadImages(stage: Stage, archives: readonly Uint8Array[]): Promise<void> {
  const path = join(stage.host().directory, 'image.tar')
  for (const archive of archives) {
    writeFileSync(path, archive)
    const text = `agent image load --input ${path}`
    await runCommand(stage, { type: 'command', machine: 1, text, shown: [] }, readOnly)
  }
}
