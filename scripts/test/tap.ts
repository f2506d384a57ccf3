// Parses enough of the Test Anything Protocol (TAP) to decide whether a test file passed and to
// summarize its failures.
//
//   TAP version 14
//       ok 1 - inside a subtest        indented: checked only for SKIP and TODO directives
//   ok 1 - a test # time=3ms           counted
//   not ok 2 - another                 counted
//   1..2                               the plan; if it is missing, the file exited early

/** The result of a test file. `problem` is set if the output is incomplete or inconsistent. */
export interface TapResult {
  readonly passed: number
  readonly failed: number
  readonly skipped: number
  readonly problem: string | undefined
}

const pointPattern = /^( *)(not )?ok\b(.*)$/
const directivePattern = /[^\\]# *(skip|todo)\b/i
const planPattern = /^1\.\.(\d+)\s*(?:#\s*(.*))?$/

/**
 * Counts the top-level test points. A SKIP or TODO point counts as skipped at any depth, because a
 * test that contains a skipped subtest has not fully passed.
 */
export function readTap(output: string): TapResult {
  let passed = 0
  let failed = 0
  let skipped = 0
  let skippedInside = 0
  let planned: number | undefined
  let problem: string | undefined
  for (const line of output.split('\n')) {
    const plan = planPattern.exec(line)
    if (plan !== null) {
      planned = Number(plan[1])
      if (planned === 0) skipped += 1
      continue
    }
    if (line.startsWith('Bail out!')) problem = line
    const point = pointPattern.exec(line)
    if (point === null) continue
    const isSkipped = directivePattern.test(point[3] ?? '')
    if ((point[1] ?? '').length > 0) skippedInside += isSkipped ? 1 : 0
    else if (isSkipped) skipped += 1
    else if (point[2] === undefined) passed += 1
    else failed += 1
  }
  const points = passed + failed + skipped
  if (problem === undefined && planned === undefined) problem = 'printed no TAP plan'
  else if (problem === undefined && planned !== 0 && planned !== points) {
    problem = `planned ${planned} tests, ran ${points}`
  }
  return { passed, failed, skipped: skipped + skippedInside, problem }
}

/** The output, duration and result of one file in a batch (scripts/test/test-batch.ts). */
export interface BatchedFile {
  readonly output: string
  readonly ms: number
  readonly tap: TapResult
}

const batchedPattern = /^(not )?ok \d+ - (\S+) # (?:time=([\d.]+)ms|(skip|todo).*)$/i

/**
 * Splits the output of a batch into the output of each file. Files that did not finish are omitted.
 */
export function readBatch(output: string): ReadonlyMap<string, BatchedFile> {
  const files = new Map<string, BatchedFile>()
  let own: string[] = []
  for (const line of output.split('\n')) {
    if (line.startsWith('# Subtest: ')) own = []
    else if (line === '' || line.startsWith('    ')) own.push(line.slice(4))
    const end = batchedPattern.exec(line)
    const [, not, file] = end ?? []
    if (file === undefined) continue
    const tap = readTap(own.join('\n'))
    const hasHiddenFailure = not !== undefined && tap.failed === 0 && tap.problem === undefined
    const problem = hasHiddenFailure ? 'failed outside its tests' : tap.problem
    files.set(file, {
      output: own.join('\n').trimEnd(),
      ms: Number(end?.[3] ?? 0),
      tap: { ...tap, problem },
    })
  }
  return files
}

/** A failed test point that contains no other failed test point. */
export interface Failure {
  /** The names of the enclosing subtests, followed by the name of the test point. */
  readonly path: readonly string[]
  /** The location as FILE:LINE, if it is known. */
  readonly at: string | undefined
  /**
   * The diagnostics (such as the diff or the error), without the location, the stack and the source
   * excerpt.
   */
  readonly details: readonly string[]
}

const subtestPattern = /^( *)# Subtest: (.*)$/
const dullKeys = new Set(['at', 'stack', 'source', 'compare', 'tapCaught'])

/** Returns the innermost failures in a file's output, in order. */
export function readFailures(output: string): readonly Failure[] {
  const lines = output.split('\n')
  const failures: Failure[] = []
  const open: { readonly name: string; readonly indent: number; hasFailure: boolean }[] = []
  for (const [index, line] of lines.entries()) {
    const subtest = subtestPattern.exec(line)
    if (subtest !== null) {
      const [, indent = '', name = ''] = subtest
      open.push({ name, indent: indent.length, hasFailure: false })
      continue
    }
    const point = pointPattern.exec(line)
    if (point === null) continue
    const [, { length: indent } = '', not, rest = ''] = point
    const ended = open.at(-1)?.indent === indent ? open.pop() : undefined
    if (not === undefined || directivePattern.test(rest)) continue
    const parent = open.at(-1)
    if (parent !== undefined) parent.hasFailure = true
    if (ended?.hasFailure === true) continue
    const name = rest.replace(/^ *\d* *-? */, '').replace(/ # time=.*$/, '')
    const block = diagnosticsAfter(lines, index, indent + 2)
    failures.push({ path: [...open.map((one) => one.name), name], ...readDiagnostics(block) })
  }
  return failures
}

/**
 * Returns the lines between `---` and `...` that follow a test point, without indentation or blank
 * lines.
 */
function diagnosticsAfter(lines: readonly string[], index: number, indent: number): string[] {
  const margin = ' '.repeat(indent)
  if (lines[index + 1] !== `${margin}---`) return []
  const end = lines.indexOf(`${margin}...`, index)
  const block = lines.slice(index + 2, end === -1 ? undefined : end)
  return block.map((line) => line.slice(indent)).filter((line) => line.trim() !== '')
}

function readDiagnostics(block: readonly string[]): Omit<Failure, 'path'> {
  const details: string[] = []
  const place: Record<string, string> = {}
  let key = ''
  for (const line of block) {
    key = /^(\w+):/.exec(line)?.[1] ?? key
    const [, name, value] = /^ {2}(fileName|lineNumber): (.*)$/.exec(line) ?? []
    if (key === 'at' && name !== undefined) place[name] = value ?? ''
    if (!dullKeys.has(key)) details.push(line)
  }
  const { fileName, lineNumber } = place
  return { at: fileName === undefined ? undefined : `${fileName}:${lineNumber}`, details }
}
