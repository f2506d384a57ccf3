// Finds patterns in tap's loose assertions that accept more than their author intends. It is a part
// of tidy.ts.

import type { SourceText } from './source-text.ts'

const callPattern = /\bt\.(match|matchStrict|matchOnly|resolveMatch|has|hasStrict)\(/g
/** Matches the end of the code before a value that is a state, such as `{ DesiredState: ` or `task.state, `. */
const stateFieldPattern =
  /(state|status|health|phase|verdict|availability|reachability)(:|(?<=\.\w+),)\s*$/i
/** Matches the states that are a part of their own opposite, whatever the name of their field. */
const partialStatePattern = /^(completed|paused|healthy|reachable|active|locked|verified)$/

export function checkLoosePatterns(path: string, text: SourceText): string[] {
  const [code, source] = [text.code.join('\n'), text.lines.join('\n')]
  const findings: string[] = []
  for (const call of code.matchAll(callPattern)) {
    const start = call.index + call[0].length
    for (const index of valuesOfPattern(code, start)) {
      const report = (problem: string): void =>
        void findings.push(`${path}:${code.slice(0, index).split('\n').length}: ${problem}`)
      if (code.startsWith('[]', index)) {
        report('[] matches every list; use { length: 0 } or t.strictSame')
      }
      const [, word] = /^'([\w-]+)'/.exec(source.slice(index, index + 100)) ?? []
      if (word === undefined || call[1]?.startsWith('has')) continue
      if (stateFieldPattern.test(code.slice(start, index)) || partialStatePattern.test(word)) {
        report(`'${word}' also matches a longer state; use t.has, t.equal or /^${word}$/`)
      }
    }
  }
  return findings
}

/** Returns the positions of the lists and strings in the second argument of a call. */
function valuesOfPattern(code: string, start: number): number[] {
  const tokens = /[()[\]{},]|' *'/g
  tokens.lastIndex = start
  const open: string[] = []
  const positions: number[] = []
  let argument = 0
  for (let token = tokens.exec(code); token !== null; token = tokens.exec(code)) {
    const { 0: char, index } = token
    const isValue = /^['[]/.test(char) && /[:,[]\s*$/.test(code.slice(start, index))
    if (isValue && argument === 1 && !open.includes('(')) positions.push(index)
    if (char === ',') argument += open.length === 0 ? 1 : 0
    else if ('([{'.includes(char)) open.push(char)
    else if (')]}'.includes(char) && open.pop() === undefined) break
  }
  return positions
}
