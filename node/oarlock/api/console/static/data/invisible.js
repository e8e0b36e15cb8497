/**
 * Finds the invisible characters that could make two different names look the same.
 *
 * An invisible character that changes the appearance of its neighbors is part of the user's text, and is not replaced.
 */

const INVISIBLE = /(?! )[\p{C}\p{Z}\p{Default_Ignorable_Code_Point}]/u;
const ARABIC_LETTER = String.raw`[\p{Script=Arabic}&&\p{L}]`;
/** These Arabic letters never join the next letter, so a non-joiner after them has no visible effect. */
const NON_JOINING = String.raw`[\u0621-\u0625\u0627\u0629\u062f-\u0632\u0648\u0671-\u0677\u0688-\u0699\u06c0\u06c3-\u06cb\u06cd\u06cf\u06d2\u06d3\u06d5]`;
const VIRAMA = String.raw`[\u094d\u09cd\u0a4d\u0acd\u0b4d\u0bcd\u0c4d\u0ccd\u0d4d\u0dca]`;
const MEANINGFUL = [
  String.raw`\p{RGI_Emoji}`,
  String.raw`(?<=[${ARABIC_LETTER}--${NON_JOINING}]\p{Mn}?)\u200c(?=${ARABIC_LETTER})`,
  String.raw`(?<=${VIRAMA})[\u200c\u200d](?=\p{L})`,
];
const MEANINGFUL_OR_INVISIBLE = new RegExp(`(${MEANINGFUL.join("|")})|${INVISIBLE.source}`, "gv");

/**
 * @param {string} text
 * @param {(character: string) => string} notation Returns the visible text for an invisible character.
 */
export function replaceInvisible(text, notation) {
  if (!INVISIBLE.test(text)) return text;
  return text.replace(MEANINGFUL_OR_INVISIBLE, (character, meaningful) => meaningful ?? notation(character));
}
