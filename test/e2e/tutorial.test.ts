// Runs the tutorial and the README's quick start on lab machines, as a reader would type them.
//
// The pages are the test's input, and every code block must be one of these kinds:
//
//   sh        Each line is a command for the first machine.
//   console   "n2$ COMMAND" runs on that machine. The lines below it must appear in its output, in
//             that order. "..." matches anything, and IDs, ages and column widths may differ.
//   yaml      The first line is a comment with a file name. The file is written on the first machine.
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
import { waitFor } from '../support/wait.ts'

interface Command {
  readonly type: 'command'
  readonly machine: number
  readonly text: string
  readonly shown: readonly string[]
}

type Step = Command | { readonly type: 'file'; readonly name: string; readonly content: string }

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
t.setTimeout(300_000)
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
    const output = await runCommand(stage, { ...step, text: step.text.replace('TOKEN', token) })
    t.pass(`n${step.machine}$ ${step.text}`)
    token = /SWMTKN-\S+/.exec(output)?.[0] ?? token
    if (/\bagent init\b/.test(step.text)) await loadImages(stage, page)
  }
}

function parseSteps(page: string): readonly Step[] {
  return [...page.matchAll(/^ *```(\w*)\n(.*?)^ *```$/gms)].flatMap(
    ([block, kind, content = '']): readonly Step[] => {
      const name = /^# ([\w.-]+)\n/.exec(content)?.[1]
      if (kind === 'yaml' && name !== undefined) return [{ type: 'file', name, content }]
      if (kind === 'console') return content.split(/^(?=n\d\$ )/m).map(parseCommand)
      if (kind !== 'sh') throw new Error(`the test cannot run this block:\n${block}`)
      return linesOf(content).map((line) => parseCommand(`n1$ ${line}`))
    },
  )
}

function parseCommand(transcript: string): Command {
  const [first = '', ...shown] = linesOf(transcript)
  const [, machine, text] = /^n(\d)\$ (.+)$/.exec(first) ?? []
  if (text === undefined) throw new Error(`this line has no prompt such as "n1$ ": ${first}`)
  return { type: 'command', machine: Number(machine), text, shown }
}

/** Returns the command's output. Throws if the command fails or does not print the shown lines. */
async function runCommand(stage: Stage, { machine, text, shown }: Command): Promise<string> {
  let problem = ''
  const wait = { what: `shown output of ${text}`, timeoutMs: 60_000, everyMs: 200 }
  const result = await waitFor({ ...wait, describe: () => problem }, async () => {
    const { code, stdout } = await stage.shell(`set -eo pipefail; cd; ${text}`, machine)
    const missing = findMissingLine(shown, stdout)
    const reason = code === 0 ? `did not print "${missing}"` : `exited with ${code}`
    problem = code === 0 && missing === undefined ? '' : `${text} ${reason}:\n${stdout}`
    return (problem === '' || !readOnly.test(text)) && { stdout }
  })
  if (problem !== '') throw new Error(problem)
  return result.stdout
}

function findMissingLine(shown: readonly string[], output: string): string | undefined {
  let rest = linesOf(output).map(normalize)
  for (const line of shown.filter((each) => each !== '...')) {
    const parts = normalize(line).split('...')
    const escaped = parts.map((part) => part.replace(/[\\^$.*+?()[\]{}|]/g, '\\$&'))
    const pattern = new RegExp(`^${escaped.join('.*')}$`)
    const index = rest.findIndex((each) => pattern.test(each))
    if (index < 0) return line
    rest = rest.slice(index + 1)
  }
  return undefined
}

/** Replaces the parts of a line that differ from run to run. */
function normalize(line: string): string {
  return line
    .replace(/\b([a-z0-9]{25}|[a-z0-9]{12})\b(?=\s\s| \*|\))/g, 'ID')
    .replace(/(\d+|less than a|about a) (second|minute)s? ago/gi, 'AGE')
    .replace(/\s+/g, ' ')
}

function linesOf(text: string): readonly string[] {
  return text
    .split('\n')
    .map((line) => line.trim())
    .filter((line) => line !== '')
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
    await runCommand(stage, { type: 'command', machine: 1, text, shown: [] })
  }
}
