// Decides whether an unquoted YAML scalar is a number, a boolean, null or a string.
//
// A number keeps its digits as text. As a double, 123456789012345678 would end in 680, and the
// version 1.10 would become 1.1. Integers are accepted in all bases that Docker accepts, and
// fractions keep their written digits.
//
//   0x1F  31      022    18      1_000  1000     7e89012     a string (too large for a number)
//   1e3   1000    1.10   1.10    0b101  5        2024-01-02  a string

/** A number in a Compose file, stored without loss of precision. */
export class Numeral {
  /**
   * The decimal form, which is used wherever a string is needed, such as in an environment
   * variable.
   */
  readonly text: string
  /** The number as it is written in the file. */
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

/** Converts an unquoted scalar to null, a boolean, a Numeral or a string. */
export function readPlain(text: string): null | boolean | Numeral | string {
  if (Object.hasOwn(constants, text)) return constants[text] ?? null
  if (!/^[-+.\d]/.test(text)) return text
  const digits = text.startsWith('.') ? text : text.replaceAll('_', '')
  const number = wholeText(digits) ?? fractionText(digits)
  return number === undefined ? text : new Numeral(number, text)
}

/**
 * Returns the decimal digits of an integer that fits into 64 bits. Docker parses larger integers as
 * floating-point numbers.
 */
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
