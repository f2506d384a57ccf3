// Formats durations and sizes as the Docker CLI does, for example "About a minute" and "23.54GiB".

export { formatHumanDuration } from '../../../core/base/time.ts'

const binaryUnits = ['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB', 'EiB', 'ZiB', 'YiB']
const decimalUnits = ['B', 'kB', 'MB', 'GB', 'TB', 'PB', 'EB', 'ZB', 'YB']

/** Formats a size in units of 1024 with four significant digits, such as "23.54GiB". */
export function formatBytes(sizeBytes: number): string {
  return scaled(sizeBytes, { base: 1024, units: binaryUnits, digits: 4 })
}

/** Formats a size in units of 1000 with the given number of significant digits, such as "1.5kB". */
export function formatDecimalBytes(sizeBytes: number, digits = 4): string {
  return scaled(sizeBytes, { base: 1000, units: decimalUnits, digits })
}

function scaled(
  size: number,
  scale: { readonly base: number; readonly units: readonly string[]; readonly digits: number },
): string {
  let [value, at] = [size, 0]
  while (value >= scale.base && at < scale.units.length - 1) {
    value /= scale.base
    at++
  }
  return `${formatSignificant(value, scale.digits)}${scale.units[at]}`
}

/**
 * Formats a number like C's %.Ng, with N significant digits, no trailing zeros, and an exponent for
 * very large or small values.
 */
function formatSignificant(value: number, digits: number): string {
  if (value === 0) return '0'
  const exponent = Number(value.toExponential(digits - 1).split('e')[1])
  if (exponent < -4 || exponent >= digits) {
    const [mantissa = '', power = ''] = value.toExponential(digits - 1).split('e')
    const sign = power.startsWith('-') ? '-' : '+'
    return `${trimZeros(mantissa)}e${sign}${power.replace(/^[-+]/, '').padStart(2, '0')}`
  }
  return trimZeros(value.toFixed(digits - 1 - exponent))
}

function trimZeros(text: string): string {
  return text.includes('.') ? text.replace(/\.?0+$/, '') : text
}
