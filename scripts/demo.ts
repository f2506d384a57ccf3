// Demonstrates Skep on this machine with the real agent. Run `make demo` as root for one node, or
// `make demo CLUSTER=1` for a cluster of five nodes.
//
// The script installs missing packages, builds the agent and creates isolated machines
// (scripts/demo/stage.ts). It then runs and checks the steps in scripts/demo/*story.ts, and stops
// with an error at the first step that fails. The machines are always removed afterwards, even
// after Ctrl-C.
//
// If Docker is installed, each machine gets its own Docker engine. Otherwise the demo does not
// install Docker, and the agents use the built-in runtime.

import { styleText } from 'node:util'
import { freshAgent } from './build/fresh-agent.ts'
import { clusterStory } from './demo/cluster-story.ts'
import { hasEngine, openStage, type Stage } from './demo/stage.ts'
import type { Line, Step } from './demo/step.ts'
import { story as mainStory } from './demo/story.ts'
import { engineNeeds, installMissing } from './lab/packages.ts'

const started = performance.now()

async function demo(): Promise<void> {
  if (process.getuid?.() !== 0) {
    throw new Error(
      'the demo needs root, because it creates machines in namespaces; run "sudo make demo"',
    )
  }
  await installMissing((line) => console.log(`demo: ${line}`), hasEngine ? engineNeeds : [])
  const agentPath = await freshAgent()
  const opened = performance.now()
  const story = process.env['CLUSTER'] === '1' ? clusterStory : mainStory
  const stage = await openStage(agentPath, story.machines)
  try {
    const places = stage.hosts.map(({ name, address }) => `${name} ${address}`).join(', ')
    const what = hasEngine ? 'each with a Docker engine' : 'without Docker'
    console.log(`Created isolated machines in namespaces, ${what}: ${places} (${seconds(opened)}).`)
    console.log(
      `While the demo runs, you can fetch the sample page at http://${stage.host().address}:8080/ with:`,
    )
    console.log(`  sudo nsenter --net=/run/netns/${stage.host().namespace} curl URL`)
    const proofs: string[] = []
    for (const [index, step] of story.steps.entries()) {
      if (step.isPossible?.() === false) continue
      proofs.push(await perform(stage, step, index + 1))
    }
    const proved = proofs.filter((proof) => proof !== '').join(', ')
    console.log(`\n${bold('Verified')} in ${seconds(opened)}: ${proved}.`)
  } finally {
    stage.close()
  }
}

/** Runs the command lines of a step. Throws if a command or the step's check fails. */
async function perform(stage: Stage, step: Step, number: number): Promise<string> {
  const title = `${number}. ${step.title}`
  console.log(`\n${bold(title)}  ${styleText('dim', `at ${seconds(started)}`)}`)
  if (step.told !== undefined) console.log(step.told)
  try {
    const endBeside = await step.beside?.(stage)
    const outputs: string[] = []
    for (const line of step.lines) outputs.push(await type(stage, line))
    if (endBeside !== undefined) console.log(await endBeside())
    return (await step.check?.(outputs, stage)) ?? ''
  } catch (error) {
    const why = error instanceof Error ? error.message : String(error)
    throw new Error(`step ${title}: ${why}`, { cause: error })
  }
}

async function type(stage: Stage, line: Line): Promise<string> {
  const { on, text } = typeof line === 'string' ? { on: 1, text: line } : line
  const typed = typeof text === 'string' ? text : text(stage)
  const place = stage.hosts.length > 1 ? `[${stage.host(on).name}]` : ''
  console.log(bold(`${place}$ ${typed}`))
  const ended = await stage.shell(typed, on)
  const output = withoutProgress(ended.stdout).trimEnd()
  if (output !== '') console.log(output)
  if (ended.code === 0) return ended.stdout
  const how = ended.timedOut ? 'timed out' : `exited with ${ended.code ?? ended.signal}`
  throw new Error(`"${typed}" ${how}`)
}

/** Removes the progress lines, which are useful only while a terminal redraws them. */
function withoutProgress(output: string): string {
  const moving = /^(overall progress: |\d+\/\d+: |verify: Waiting )/
  return output
    .split('\n')
    .filter((line) => !moving.test(line))
    .join('\n')
}

function bold(text: string): string {
  return styleText('bold', text)
}

function seconds(fromMs: number): string {
  return `${((performance.now() - fromMs) / 1000).toFixed(1)} s`
}

demo().catch((error: unknown) => {
  console.error(
    `\n${styleText(['bold', 'red'], 'demo FAILED')}: ${error instanceof Error ? error.message : String(error)}`,
  )
  process.exitCode = 1
})
