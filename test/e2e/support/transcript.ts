// Reads, writes and compares transcripts of command output. Comparisons ignore IDs, times and other
// details that vary between runs.

import type { ProcessResult } from '../../../scripts/process.ts'

/**
 * Replaces object IDs, container IDs and ages with placeholders, and collapses table padding. About
 * one in fifty short IDs contains only letters, so IDs are also recognized by position: at the
 * start of a row or after a task's slot. Port errors are lowercased because Debian's build of the
 * docker CLI capitalizes them.
 */
export function normalise(text: string): string {
  return text
    .replace(/\b[0-9a-z]{25}\b/g, '<id>')
    .replace(/\b[0-9a-f]{64}\b/g, '<hash>')
    .replace(/^[0-9a-z]{12}(?=$| \*| {2})|(?<=\.\d+\.)[0-9a-z]{12}(?=@)/gm, '<id>')
    .replace(/(^|[ .])(?=[a-z]*[0-9])[0-9a-z]{12}(?=[ @\n]|$)/gm, '$1<id>')
    .replace(/\b(\d+ \w+|about an? \w+|less than a second) ago\b/gi, '<age> ago')
    .replace(/\d{4}-\d\d-\d\dT[\d:.]+Z/g, '<time>')
    .replace(/(?<=flag: )Invalid(?= (containerPort|hostPort|ranges))/g, 'invalid')
    .replace(/ +$/gm, '')
    .replace(/ {3,}/g, '   ')
}

/**
 * Returns both output streams and the exit code in the format of the transcripts of a real Swarm.
 */
export function printed(ended: ProcessResult): string {
  const exit = ended.code === 0 ? '' : `(exit status ${ended.code})\n`
  return normalise(`${ended.stdout}${ended.stderr}${exit}`)
}

/** A command line, its host and its output. Lines from standard error start with `2> `. */
export interface Step {
  readonly host: string
  readonly line: string
  readonly text: string
}

const prompt = /^\[(n\d)\]\$ (.*)$/

export function readTranscript(text: string): readonly Step[] {
  const steps: { host: string; line: string; text: string }[] = []
  for (const line of text.trimEnd().split('\n')) {
    const [, host, command] = prompt.exec(line) ?? []
    if (host !== undefined && command !== undefined) steps.push({ host, line: command, text: '' })
    else {
      const last = steps.at(-1)
      if (last !== undefined) last.text += `${line}\n`
    }
  }
  return steps.map((step) => ({ ...step, text: step.text.replace(/\n\n$/, '\n') }))
}

export function writeTranscript(steps: readonly Step[]): string {
  return steps.map(({ host, line, text }) => `[${host}]$ ${line}\n${text}`).join('\n')
}

/**
 * Returns the lines that only `want` has, marked `-`, and those that only `got` has, marked `+`.
 * Returns '' if the texts match.
 */
export function differences(want: string, got: string): string {
  const [wanted, gotten] = [want, got].map((text) => comparable(text).split('\n')) as [
    string[],
    string[],
  ]
  if (wanted.join('\n') === gotten.join('\n')) return ''
  const missing = without(wanted, gotten).map((line) => `- ${line}\n`)
  const added = without(gotten, wanted).map((line) => `+ ${line}\n`)
  return missing.length + added.length === 0 ? '(another order)\n' : [...missing, ...added].join('')
}

/** Normalizes the details that depend on timing and on the scheduler's choices. */
function comparable(text: string): string {
  return normalise(text)
    .replace(/\bn[1-5]\b/g, 'n?')
    .replace(/"ID":"\w+"/g, '"ID":"<id>"')
    .replace(/"Index": \d+/g, '"Index": <n>')
    .replace(/\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d+/g, '<time>')
    .replace(/^2> Since --detach=false.*\n.*\n/gm, '')
    .replace(/^2> (WARNING: )?The rollback changes .*\n(2> {2,}.*\n)*/gm, '')
    .replace(
      /\bagent(?= (service|node|swarm|stack|secret|config|network|events))|^(2> )agent:/gm,
      (_, _command, error) => (error === undefined ? 'docker' : `${error}docker:`),
    )
    .replace(/^(overall progress: )\d+( out of \d+ tasks\n)(\1\d+\2)*/gm, '$1<n>$2')
    .replace(/^(verify: Waiting )\d+ seconds.*\n(\1.*\n)*/gm, '$1\n')
}

function without(lines: readonly string[], others: readonly string[]): string[] {
  const left = [...others]
  return lines.filter((line) => {
    const place = left.indexOf(line)
    if (place >= 0) left.splice(place, 1)
    return place < 0
  })
}
