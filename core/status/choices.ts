// Formats advice with several choices as a list.

/** Returns one line for each choice. The safest choice must come first. */
export function formatChoices(choices: readonly string[]): string {
  return choices.map((choice) => `- ${choice.replaceAll('\n', ' ')}`).join('\n')
}

/** Splits a text before each choice. Any other line break may come from a user, and begins no line. */
export function splitChoices(text: string): readonly string[] {
  return text.split(/\n(?=- )/)
}

/** Returns the text as one line, for output that has one line for each problem. */
export function joinChoices(text: string): string {
  return text.replace(/^- /, '').replaceAll('\n- ', ' ')
}
