import pytest

from conveyor_sdk.values.codec import codec_for, decode_all


@pytest.mark.parametrize("other", [b'{"a": "3"}', b'{"a": true}', b'{"a": 3.0}', b"[]", b"null"])
def test_a_batch_of_dictionaries_is_decoded_at_once_only_if_nothing_needs_converting(other):
    codec, fitting = codec_for(dict[str, int]), [b'{"a": 1}', b"{}"]
    assert decode_all(codec, fitting) == [{"a": 1}, {}]
    assert decode_all(codec, [*fitting, other]) is None
    assert codec(b'{"a": "3"}') == {"a": 3}
