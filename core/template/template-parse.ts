// Parses the syntax of Go's text/template. The text is split into tokens, from which a tree is
// built. Errors use Go's messages and include the line number.
//
//   "{{range .A}}{{.B}} {{end}}"  ->  range .A [ action .B, text " " ]

import { CodedError } from '../base/error.ts'
import { decodeGoText } from './go-text.ts'

/**
 * An expression that produces a value. `at` is its offset in the template, and `source` is its text
 * for error messages.
 */
export type Operand = { readonly at: number; readonly source: string } & (
  | { readonly type: 'dot' }
  | { readonly type: 'nil' }
  | { readonly type: 'literal'; readonly value: string | number | boolean }
  | { readonly type: 'field'; readonly path: readonly string[] }
  | { readonly type: 'variable'; readonly name: string; readonly path: readonly string[] }
  | { readonly type: 'function'; readonly name: string }
  | { readonly type: 'pipe'; readonly pipe: Pipe; readonly path: readonly string[] }
)

/**
 * A sequence of operands. It is either a single value, or a call that consists of a function or
 * field and its arguments.
 */
export interface PipeCommand {
  readonly at: number
  readonly source: string
  readonly operands: readonly Operand[]
}

/**
 * A pipeline, in which each command receives the result of the previous command. The variables in
 * `names` receive the final result.
 */
export interface Pipe {
  readonly names: readonly string[]
  readonly isAssignment: boolean
  readonly commands: readonly PipeCommand[]
}

export type TemplateNode =
  | { readonly type: 'text'; readonly text: string }
  | { readonly type: 'action'; readonly pipe: Pipe }
  | {
      readonly type: 'if' | 'with' | 'range'
      readonly pipe: Pipe
      readonly body: readonly TemplateNode[]
      readonly otherwise: readonly TemplateNode[]
    }
  | { readonly type: 'break' | 'continue' }
  | {
      readonly type: 'template'
      readonly name: string
      readonly pipe: Pipe | undefined
      readonly at: number
      readonly source: string
    }

/** A parsed template. The original text is kept so that errors can report positions. */
export interface Template {
  readonly name: string
  readonly text: string
  readonly nodes: readonly TemplateNode[]
  /** The named templates created by `define` and `block`. */
  readonly defined: ReadonlyMap<string, readonly TemplateNode[]>
}

export interface ParseOptions {
  readonly name?: string
  readonly functions?: readonly string[]
  /** Is called for each token, and may throw to refuse an untrusted template. */
  readonly onToken?: () => void
}

/** Parses a template. Throws `invalid-argument`: `template: NAME:1: unclosed action`. */
export function parseTemplate(
  text: string,
  options: ParseOptions & { readonly functions: readonly string[] },
): Template {
  const name = options.name ?? ''
  const tokens = lex(text, name, options.onToken)
  const parser = new Parser({ text, name, functions: options.functions, tokens })
  const nodes = parser.parseAll()
  return { name, text, nodes, defined: parser.defined }
}

/** Creates an error for a position in a template's text. */
export function templateError(where: {
  readonly name: string
  readonly text: string
  readonly at: number
  /** The column within the line. It is omitted for errors that concern the whole line. */
  readonly column?: number
  readonly what: string
}): CodedError {
  const line = where.text.slice(0, where.at).split('\n').length
  const place = where.column === undefined ? line : `${line}:${where.column}`
  return new CodedError('invalid-argument', `template: ${where.name}:${place}: ${where.what}`)
}

interface Token {
  readonly type: 'text' | 'open' | 'close' | 'field' | 'variable' | 'word' | 'literal' | 'sign'
  readonly text: string
  readonly at: number
  readonly isAfterSpace: boolean
}

/**
 * A list of token patterns. `first` lists the characters that can start the token. It is absent if
 * there are too many such characters.
 */
type TokenPatterns = readonly (readonly [type: Token['type'], pattern: RegExp, first?: string])[]

/**
 * The patterns for tokens inside {{ }} in an ASCII template, in the order in which they are tried.
 * Each regular expression is compiled on first use.
 */
const asciiPatterns: TokenPatterns = [
  ['literal', /"(?:[^"\\\n]|\\.)*"|`[^`]*`|'(?:[^'\\\n]|\\.)'/y, `"\`'`],
  ['field', /\.[A-Za-z_]\w*/y, '.'],
  [
    'literal',
    /[-+]?(?:0[xX][\da-fA-F_]+|0[bB][01_]+|0[oO]?[0-7_]+|\d[\d_]*\.?\d*(?:[eE][-+]?\d+)?|\.\d+)/y,
    '-+.0123456789',
  ],
  ['variable', /\$\w*/y, '$'],
  ['word', /[A-Za-z_]\w*/y],
  ['sign', /:=|[=|(),.]/y],
]

/**
 * Returns the token patterns for a template. Unicode patterns are needed because names can contain
 * any Unicode letter. They are used only for non-ASCII templates, because compiling them takes
 * longer than all other work of a command such as `service ls`.
 */
function patternsFor(text: string): TokenPatterns {
  if (!/[^\0-\x7f]/.test(text)) return asciiPatterns
  const names: Partial<Record<Token['type'], RegExp>> = {
    field: /\.[\p{L}_][\p{L}\p{N}_]*/uy,
    variable: /\$[\p{L}\p{N}_]*/uy,
    word: /[\p{L}_][\p{L}\p{N}_]*/uy,
  }
  return asciiPatterns.map(([type, pattern]) => [type, names[type] ?? pattern])
}

function lex(text: string, name: string, onToken: ParseOptions['onToken']): readonly Token[] {
  const tokens: Token[] = []
  let at = 0
  let isTrimming = false
  const patterns = patternsFor(text)
  while (at < text.length) {
    const open = text.indexOf('{{', at)
    const isOpenTrimming = open >= 0 && text[open + 2] === '-' && isSpace(text[open + 3])
    let plain = text.slice(at, open < 0 ? text.length : open)
    if (isTrimming) plain = plain.replace(/^[ \t\r\n]+/, '')
    if (isOpenTrimming) plain = trimEnd(plain)
    if (plain !== '') tokens.push({ type: 'text', text: plain, at, isAfterSpace: false })
    if (open < 0) break
    const start = open + (isOpenTrimming ? 3 : 2)
    const action = lexAction({ text, name, start, open, patterns, onToken })
    for (const token of action.tokens) tokens.push(token)
    at = action.end
    isTrimming = action.isTrimming
  }
  return tokens
}

/**
 * Removes trailing white space as Go defines it. A regular expression would take quadratic time on
 * long runs of spaces.
 */
function trimEnd(text: string): string {
  let end = text.length
  while (isSpace(text[end - 1])) end--
  return text.slice(0, end)
}

function isSpace(character: string | undefined): boolean {
  return character !== undefined && ' \t\r\n'.includes(character)
}

interface LexedAction {
  readonly tokens: readonly Token[]
  readonly end: number
  readonly isTrimming: boolean
}

function lexAction(where: {
  text: string
  name: string
  start: number
  open: number
  patterns: TokenPatterns
  onToken: ParseOptions['onToken']
}): LexedAction {
  const { text } = where
  const fail = (at: number, what: string): CodedError =>
    templateError({ name: where.name, text, at, what })
  const comment = /[ \t\r\n]*\/\*[\s\S]*?\*\/([ \t\r\n]+-)?[ \t\r\n]*\}\}/y
  comment.lastIndex = where.start
  const skipped = text.startsWith('/*', skipSpace(text, where.start)) ? comment.exec(text) : null
  if (skipped !== null) {
    return { tokens: [], end: comment.lastIndex, isTrimming: skipped[1] !== undefined }
  }
  const tokens: Token[] = [{ type: 'open', text: '{{', at: where.open, isAfterSpace: false }]
  let at = where.start
  for (;;) {
    where.onToken?.()
    const isAfterSpace = isSpace(text[at])
    at = skipSpace(text, at)
    if (at >= text.length) throw fail(where.open, 'unclosed action')
    const isTrimming = isAfterSpace && text.startsWith('-}}', at)
    if (isTrimming || text.startsWith('}}', at)) {
      tokens.push({ type: 'close', text: '}}', at, isAfterSpace })
      return { tokens, end: at + (isTrimming ? 3 : 2), isTrimming }
    }
    const token = lexToken(text, at, where.patterns)
    if (token === undefined) throw fail(at, badCharacter(text, at))
    tokens.push({ ...token, isAfterSpace })
    at += token.text.length
  }
}

function skipSpace(text: string, from: number): number {
  let at = from
  while (isSpace(text[at])) at++
  return at
}

function lexToken(
  text: string,
  at: number,
  patterns: TokenPatterns,
): Omit<Token, 'isAfterSpace'> | undefined {
  for (const [type, pattern, first] of patterns) {
    if (first?.includes(text.charAt(at)) === false) continue
    pattern.lastIndex = at
    const match = pattern.exec(text)
    if (match !== null) return { type, text: match[0], at }
  }
  return undefined
}

function badCharacter(text: string, at: number): string {
  const character = text.charAt(at)
  if (character === '"') return 'unterminated quoted string'
  if (character === '`') return 'unterminated raw quoted string'
  const code = (text.codePointAt(at) ?? 0).toString(16).toUpperCase().padStart(4, '0')
  return `unrecognized character in action: U+${code} '${character}'`
}

interface Source {
  readonly text: string
  readonly name: string
  readonly functions: readonly string[]
  readonly tokens: readonly Token[]
}

/** The keywords that end the body of a template block such as `if` or `range`. */
type Ending = 'end' | 'else'

/** The maximum nesting of blocks and parentheses. Deeper nesting could overflow the stack. */
const depthMax = 500

class Parser {
  readonly defined = new Map<string, readonly TemplateNode[]>()
  readonly #source: Source
  #next = 0
  #depth = 0
  /** Variables in scope, the newest last. */
  #variables: string[] = ['$']

  constructor(source: Source) {
    this.#source = source
  }

  parseAll(): readonly TemplateNode[] {
    const { nodes, ending } = this.#parseNodes({ isInRange: false, isOutermost: true })
    if (ending !== undefined) throw this.#fail(`unexpected {{${ending}}}`)
    return nodes
  }

  #parseNodes(context: { readonly isInRange: boolean; readonly isOutermost?: boolean }): {
    nodes: readonly TemplateNode[]
    ending: Ending | undefined
  } {
    const nodes: TemplateNode[] = []
    for (let token = this.#take(); token !== undefined; token = this.#take()) {
      if (token.type === 'text') {
        nodes.push({ type: 'text', text: token.text })
        continue
      }
      const word = this.#peek()
      const name = word?.type === 'word' ? word.text : ''
      if (name === 'end' || name === 'else') {
        this.#take()
        if (name === 'end') this.#close()
        return { nodes, ending: name }
      }
      if (name === 'if' || name === 'with' || name === 'range') {
        this.#take()
        nodes.push(this.#nested(() => this.#parseBlock(name, context)))
      } else if (name === 'break' || name === 'continue') {
        this.#take()
        if (!context.isInRange) throw this.#fail(`{{${name}}} outside {{range}}`)
        this.#close()
        nodes.push({ type: name })
      } else if (name === 'define') {
        this.#take()
        if (context.isOutermost !== true) throw this.#fail('unexpected <define> in command')
        const defined = this.#parseName('define')
        this.#close()
        this.#define(defined)
      } else if (name === 'template' || name === 'block') {
        this.#take()
        nodes.push(this.#nested(() => this.#parseCall(name)))
      } else {
        const pipe = this.#parsePipe('command', false)
        this.#close()
        nodes.push({ type: 'action', pipe })
      }
    }
    return { nodes, ending: undefined }
  }

  /**
   * Parses `template "name" data`, or `block "name" data`, which also defines the template in
   * place.
   */
  #parseCall(type: 'template' | 'block'): TemplateNode {
    const at = this.#peek()?.at ?? 0
    const name = this.#parseName(type)
    const isBare = type === 'template' && this.#peek()?.type === 'close'
    const pipe = isBare ? undefined : this.#parsePipe(`${type} clause`, false)
    this.#close()
    if (type === 'block') this.#define(name)
    const data = pipe?.commands.map((command) => ` ${command.source}`).join(' |') ?? ''
    return {
      type: 'template',
      name,
      pipe,
      at,
      source: `{{template ${JSON.stringify(name)}${data}}}`,
    }
  }

  #parseName(clause: string): string {
    const token = this.#take()
    if (token?.type === 'literal' && /^["`]/.test(token.text))
      return String(literalValue(token.text))
    throw this.#fail(`unexpected ${JSON.stringify(token?.text ?? 'EOF')} in ${clause} clause`)
  }

  /**
   * Parses the body of a named template up to its `end`. The body cannot see variables of the
   * enclosing template.
   */
  #define(name: string): void {
    const variables = this.#variables
    this.#variables = ['$']
    const { nodes, ending } = this.#parseNodes({ isInRange: false })
    if (ending !== 'end')
      throw this.#fail(ending === undefined ? 'unexpected EOF' : 'unexpected {{else}}')
    this.#variables = variables
    const isEmpty = nodes.every((node) => node.type === 'text' && trimEnd(node.text) === '')
    const old = this.defined.get(name)
    if (old !== undefined && isEmpty) return
    if (old?.some((node) => node.type !== 'text' || trimEnd(node.text) !== '') === true) {
      throw this.#fail(`template: multiple definition of template ${JSON.stringify(name)}`)
    }
    this.defined.set(name, nodes)
  }

  #parseBlock(
    type: 'if' | 'with' | 'range',
    context: { readonly isInRange: boolean },
  ): TemplateNode {
    const scope = this.#variables.length
    const inner = { isInRange: context.isInRange || type === 'range' }
    const pipe = this.#parsePipe(type, type === 'range')
    this.#close()
    const { nodes: body, ending } = this.#parseNodes(inner)
    let otherwise: readonly TemplateNode[] = []
    if (ending === 'else') {
      const word = this.#peek()
      if (word?.type === 'word' && (word.text === 'if' || word.text === 'with')) {
        this.#take()
        const next = word.text
        otherwise = [this.#nested(() => this.#parseBlock(next, context))]
        this.#variables = this.#variables.slice(0, scope)
        return { type, pipe, body, otherwise }
      }
      this.#close()
      const rest = this.#parseNodes(inner)
      if (rest.ending !== 'end') throw this.#fail('unexpected EOF')
      otherwise = rest.nodes
    } else if (ending === undefined) throw this.#fail('unexpected EOF')
    this.#variables = this.#variables.slice(0, scope)
    return { type, pipe, body, otherwise }
  }

  #parsePipe(context: string, isRange: boolean): Pipe {
    const declared = this.#parseDeclaration(isRange)
    const commands: PipeCommand[] = []
    for (;;) {
      const operands = this.#parseOperands()
      const first = operands[0]
      if (first === undefined) throw this.#fail(`missing value for ${context}`)
      const source = operands.map((operand) => operand.source).join(' ')
      commands.push({ at: first.at, source, operands })
      if (this.#peek()?.text !== '|') break
      this.#take()
    }
    if (!declared.isAssignment) this.#variables.push(...declared.names)
    return { ...declared, commands }
  }

  /**
   * Parses a variable declaration or assignment: `$x :=`, `$x =`, or `$key, $value :=` in a range.
   */
  #parseDeclaration(isRange: boolean): Pick<Pipe, 'names' | 'isAssignment'> {
    const [first, sign, second, last] = this.#source.tokens.slice(this.#next, this.#next + 4)
    if (first?.type !== 'variable') return { names: [], isAssignment: false }
    if (sign?.text === ':=' || sign?.text === '=') {
      this.#next += 2
      return { names: [first.text], isAssignment: sign.text === '=' }
    }
    const isPair = isRange && sign?.text === ',' && second?.type === 'variable'
    if (!isPair || (last?.text !== ':=' && last?.text !== '=')) {
      return { names: [], isAssignment: false }
    }
    this.#next += 4
    return { names: [first.text, second.text], isAssignment: last.text === '=' }
  }

  #parseOperands(): readonly Operand[] {
    const operands: Operand[] = []
    for (;;) {
      const token = this.#peek()
      if (token === undefined || token.type === 'close' || token.text === '|') return operands
      if (token.text === ')') return operands
      this.#take()
      operands.push(this.#parseOperand(token))
    }
  }

  #parseOperand(token: Token): Operand {
    const { at, text } = token
    const second = this.#peek()
    // Go's parser reports an error in a field chain such as `.A.B` at the position of the second
    // field. This parser uses the same position.
    const place = second?.type === 'field' && !second.isAfterSpace ? second.at : at
    switch (token.type) {
      case 'field': {
        const path = [text.slice(1), ...this.#parsePath()]
        return { type: 'field', path, at: place, source: `.${path.join('.')}` }
      }
      case 'variable': {
        if (!this.#variables.includes(text)) throw this.#fail(`undefined variable "${text}"`)
        const path = this.#parsePath()
        return { type: 'variable', name: text, path, at: place, source: [text, ...path].join('.') }
      }
      case 'literal':
        return { type: 'literal', value: literalValue(text), at, source: text }
      case 'word':
        return this.#parseWord(token)
      default:
        break
    }
    if (text === '.') return { type: 'dot', at, source: '.' }
    if (text === '(') {
      const pipe = this.#nested(() => this.#parsePipe('parenthesized pipeline', false))
      if (this.#take()?.text !== ')') throw this.#fail('unclosed left paren')
      const path = this.#parsePath()
      const inner = pipe.commands.map((command) => command.source).join(' | ')
      return { type: 'pipe', pipe, path, at, source: [`(${inner})`, ...path].join('.') }
    }
    throw this.#fail(`unexpected ${JSON.stringify(text)} in operand`)
  }

  #parseWord({ text, at }: Token): Operand {
    if (text === 'true' || text === 'false') {
      return { type: 'literal', value: text === 'true', at, source: text }
    }
    if (text === 'nil') return { type: 'nil', at, source: 'nil' }
    if (!this.#source.functions.includes(text)) {
      throw this.#fail(`function ${JSON.stringify(text)} not defined`)
    }
    return { type: 'function', name: text, at, source: text }
  }

  /**
   * Parses the field accesses, such as `.A.B`, that directly follow the current token. A space ends
   * the sequence.
   */
  #parsePath(): readonly string[] {
    const path: string[] = []
    for (let token = this.#peek(); token?.type === 'field'; token = this.#peek()) {
      if (token.isAfterSpace) break
      path.push(token.text.slice(1))
      this.#take()
    }
    return path
  }

  #nested<T>(parse: () => T): T {
    if (++this.#depth > depthMax) throw this.#fail(`nested more than ${depthMax} levels deep`)
    const parsed = parse()
    this.#depth -= 1
    return parsed
  }

  #close(): void {
    const token = this.#take()
    if (token?.type === 'close') return
    throw this.#fail(`unexpected ${JSON.stringify(token?.text ?? 'EOF')} in command`)
  }

  #peek(): Token | undefined {
    return this.#source.tokens[this.#next]
  }

  #take(): Token | undefined {
    return this.#source.tokens[this.#next++]
  }

  #fail(what: string): CodedError {
    const token = this.#source.tokens[this.#next - 1]
    const { name, text } = this.#source
    return templateError({ name, text, at: token?.at ?? text.length, what })
  }
}

function literalValue(text: string): string | number {
  if (text.startsWith('`')) return text.slice(1, -1)
  if (text.startsWith("'")) return unescapeText(text.slice(1, -1)).codePointAt(0) ?? 0
  if (text.startsWith('"')) return unescapeText(text.slice(1, -1))
  const [, sign = '', digits = ''] = /^([-+]?)(.*)$/.exec(text.replaceAll('_', '')) ?? []
  const number = Number(digits.replace(/^0(?=\d+$)/, '0o'))
  return sign === '-' ? -number : number
}

const escapes: Readonly<Record<string, string>> = { n: '\n', t: '\t', r: '\r', a: '\x07', b: '\b' }

function unescapeText(text: string): string {
  return text.replace(
    /((?:\\x[\da-fA-F]{2})+)|\\(?:u([\da-fA-F]{4})|(.))/g,
    (_, bytes?: string, unit?: string, letter?: string) => {
      const read = (digits: string): number => Number.parseInt(digits, 16)
      if (bytes !== undefined)
        return decodeGoText(Uint8Array.from(bytes.split('\\x').slice(1), read))
      if (unit !== undefined) return String.fromCodePoint(read(unit))
      return escapes[letter ?? ''] ?? letter ?? ''
    },
  )
}
