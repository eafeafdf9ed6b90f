"""Our metrics on the captions that the authors of OA-BTG released, beside what pycocoevalcap 1.2 makes of them."""

import json
import os
from pathlib import Path

import pytest

from workloads.video_captioning.clips.loaders import read_sentences
from workloads.video_captioning.text.meteor import meteor
from workloads.video_captioning.text.ngrams import CaptionCorpus, bleu, cider, rouge_l

FOLDER = Path(os.environ.get("NEUROFED_DATA", "../shared/data")) / "video" / "msvd_captions"


@pytest.fixture(scope="module")
def released():
    if not FOLDER.is_dir():
        pytest.skip("needs the captions of MSVD in NEUROFED_DATA")
    references = read_sentences(FOLDER / "sents_test_lc_nopunc.txt")
    output = json.loads((FOLDER / "oabtg_test_output_w2_0.60.json").read_text())["val_predictions"]
    assert len(output) == 670
    assert sum(map(len, references.values())) == 27763
    return CaptionCorpus([entry["caption"].split() for entry in output], [references[e["image_id"]] for e in output])


@pytest.mark.slow
def test_bleu_of_the_released_captions(released):
    assert round(100 * bleu(released)[3], 2) == 56.86


@pytest.mark.slow
def test_cider_of_the_released_captions(released):
    assert round(100 * cider(released), 2) == 90.24


@pytest.mark.slow
def test_rouge_of_the_released_captions(released):
    assert round(100 * rouge_l(released), 2) == 72.66


@pytest.mark.slow
def test_meteor_without_tables_stays_below_the_java_program(released):
    # 36.35 with synonyms, paraphrases and function words; see the module for what is left out.
    assert round(100 * meteor(released), 2) == 35.57
