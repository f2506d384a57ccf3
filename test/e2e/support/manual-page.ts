// Reads the code blocks of a page of the manual, and runs its commands as a reader would type them.
// Every code block must be one of these kinds:
//
//   sh        Each line is a command for the first machine.
//   console   "n2$ COMMAND" runs on that machine. The lines below it must appear in its output, in
//             that order. "..." matches anything, and IDs, ages and column widths may differ.
//   yaml, nginx, php, ini or bash
//             The first line is a comment with a file name. The file is written on the first machine.
//   diff      The first line names a file in the same way. The other lines change it, as in a patch.

import type { ProcessResult } from '../../../scripts/process.ts'
import { waitFor } from '../../support/wait.ts'

interface Command {
  readonly type: 'command'
  readonly machine: number
  readonly text: string
  readonly shown: readonly string[]
}

export type Step =
  | Command
  | { readonly type: 'file'; readonly name: string; readonly content: string }
  | {
      readonly type: 'edit'
      readonly name: string
      readonly before: string
      readonly after: string
    }

export interface Terminal {
  /** Runs a command line on a machine, counting from 1. The result's stdout includes stderr. */
  shell(line: string, machine: number): Promise<ProcessResult>
}

const fileKinds: readonly string[] = ['yaml', 'nginx', 'php', 'ini', 'bash']

/** Returns the steps of a page. Throws if a code block is of an unknown kind. */
export function parseSteps(page: string): readonly Step[] {
  return [...page.matchAll(/^ *```(\w*)\n(.*?)^ *```$/gms)].flatMap(
    ([block, kind = '', content = '']): readonly Step[] => {
      const name = /^(?:#|<\?php \/\/) ([\w.-]+)\n/.exec(content)?.[1]
      if (fileKinds.includes(kind) && name !== undefined) return [{ type: 'file', name, content }]
      if (kind === 'diff' && name !== undefined) return [parseEdit(name, content)]
      if (kind === 'console') return content.split(/^(?= *n\d\$ )/m).map(parseCommand)
      if (kind !== 'sh') throw new Error(`the test cannot run this block:\n${block}`)
      return linesOf(content).map((line) => parseCommand(`n1$ ${line}`))
    },
  )
}

function parseEdit(name: string, content: string): Step {
  const lines = content.split(/^/m).slice(1)
  const [before = '', after = ''] = ['+', '-'].map((mark) =>
    lines.flatMap((line) => (line.startsWith(mark) ? [] : line.slice(1))).join(''),
  )
  return { type: 'edit', name, before, after }
}

function parseCommand(transcript: string): Command {
  const [first = '', ...shown] = linesOf(transcript)
  const [, machine, text] = /^n(\d)\$ (.+)$/.exec(first) ?? []
  if (text === undefined) throw new Error(`this line has no prompt such as "n1$ ": ${first}`)
  return { type: 'command', machine: Number(machine), text, shown }
}

/**
 * Returns the command's output. Throws if the command fails or does not print the shown lines. A
 * command that matches `repeatable` is repeated until the cluster has reached the shown state.
 */
export async function runCommand(
  terminal: Terminal,
  { machine, text, shown }: Command,
  repeatable: RegExp,
  directory = '.',
): Promise<string> {
  let problem = ''
  const wait = { what: `shown output of ${text}`, timeoutMs: 60_000, everyMs: 200 }
  const result = await waitFor({ ...wait, describe: () => problem }, async () => {
    const { code, stdout } = await terminal.shell(
      `set -eo pipefail; cd; cd ${directory}; ${text}`,
      machine,
    )
    const missing = findMissingLine(shown, stdout)
    const reason = code === 0 ? `did not print "${missing}"` : `exited with ${code}`
    problem = code === 0 && missing === undefined ? '' : `${text} ${reason}:\n${stdout}`
    return (problem === '' || !repeatable.test(text)) && { stdout }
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
