// Plain scalars of YAML (those without quotes): which texts are numbers, switches or nothing.
//
// A number keeps its digits: as a double, 123456789012345678 would end in 680, and the version 1.10
// would become 1.1. Whole numbers are those that docker reads, in all bases; others stay as written.
//
//   0x1F  31      022    18      1_000  1000     7e89012     text: no number is so large
//   1e3   1000    1.10   1.10    0b101  5        2024-01-02  text

/** A number of a compose file, with all of its digits. */
export class Numeral {
  /** What a container gets where it wants a text. */
  readonly text: string
  /** What stands in the file. */
  readonly written: string

  constructor(text: string, written = text) {
    this.text = text
    this.written = written
  }

  toString(): string {
    return this.text
  }
}

const constants: Readonly<Record<string, boolean | null>> = {
  '': null,
  '~': null,
  null: null,
  Null: null,
  NULL: null,
  true: true,
  True: true,
  TRUE: true,
  false: false,
  False: false,
  FALSE: false,
}

/** What a scalar without quotes stands for: null, a boolean, a Numeral, or its own text. */
export function readPlain(text: string): null | boolean | Numeral | string {
  if (Object.hasOwn(constants, text)) return constants[text] ?? null
  if (!/^[-+.\d]/.test(text)) return text
  const digits = text.startsWith('.') ? text : text.replaceAll('_', '')
  const number = wholeText(digits) ?? fractionText(digits)
  return number === undefined ? text : new Numeral(number, text)
}

/** Digits in base 10, for what fits into 64 bits: docker takes anything longer for a fraction. */
function wholeText(text: string): string | undefined {
  const [, sign = '', digits = ''] =
    /^([-+]?)(0x[\da-f]+|0b[01]+|0o?[0-7]+|0|[1-9]\d*)$/i.exec(text) ?? []
  if (digits === '') return undefined
  const number = BigInt(digits.replace(/^0(?=\d)/, '0o'))
  const signed = sign === '-' ? -number : number
  return signed >= -(2n ** 63n) && signed < 2n ** 64n ? String(signed) : undefined
}

function fractionText(text: string): string | undefined {
  const [, sign, whole = '', part = '', power] =
    /^([-+]?)(?=\.?\d)(\d*)(?:\.(\d*))?(e[-+]?\d+)?$/i.exec(text) ?? []
  if (sign === undefined || !Number.isFinite(Number(text))) return undefined
  if (power !== undefined && Number.isSafeInteger(Number(text))) return String(Number(text))
  const before = whole.replace(/^0+(?=\d)/, '') || '0'
  return `${sign === '-' ? '-' : ''}${before}${part === '' ? '' : `.${part}`}${power ?? ''}`
}
